// The type check cannot look into templates. So templates contain only elements: a part without
// state is called as a function, and a component with hooks is created by `h`.

import htm from "htm";
import { h } from "preact";

/** @typedef {import("preact").ComponentChildren} View */

export const html = htm.bind(h);
export { h };
