// Each view asks its server, and returns its cards.
declare function slow(): Promise<HTMLElement[]>;
declare function clients(): Promise<HTMLElement[]>;
declare function keys(): Promise<HTMLElement[]>;
