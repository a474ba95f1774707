/** Draws the samples and events of the history. There must be at least one sample. */
declare function charts(): HTMLElement;
