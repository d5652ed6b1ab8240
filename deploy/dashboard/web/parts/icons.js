import { html } from "./html.js";

const PATHS = {
  overview: "M4 4h6v8H4zM14 4h6v4h-6zM14 12h6v8h-6zM4 16h6v4H4z",
  services: "M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5l8-4.5M12 12v9",
  stacks: "M12 3l9 5l-9 5l-9-5zM3 12l9 5l9-5M3 16l9 5l9-5",
  routes: "M3 12h6l5-6h7M9 12l5 6h7M18 3l3 3l-3 3M18 15l3 3l-3 3",
  nodes: "M3 4h18v6H3zM3 14h18v6H3zM7 7h.1M7 17h.1",
  volumes: "M4 6a8 3 0 0 0 16 0a8 3 0 0 0-16 0v12a8 3 0 0 0 16 0V6M4 12a8 3 0 0 0 16 0",
  security: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4M12 15v2",
  doctor: "M9 3h6v6h6v6h-6v6H9v-6H3V9h6z",
  events: "M3 12h4l3-8l4 16l3-8h4",
  audit: "M12 3l8 3v6q0 6-8 9q-8-3-8-9V6zM9 12l2 2l4-4",
};

/** @typedef {keyof typeof PATHS} Icon */

/** @param {Icon} name */
export function icon(name) {
  return html`<svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
    <path d=${PATHS[name]} />
  </svg>`;
}
