/** The cards about the work of the group that is shown, or else of all groups. */
declare function work(): Promise<(HTMLElement | false)[]>;
