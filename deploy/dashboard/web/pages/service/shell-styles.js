// xterm.js writes style elements, and style attributes for 24-bit colours. The content security
// policy refuses both, and xterm.js has no option for a nonce. So the style elements that scripts
// create get the nonce here, and spans set their style as a property, which the policy allows.

const nonce = document.querySelector("script")?.nonce;
const createPlainElement = document.createElement.bind(document);

/** @param {string} tag */
function createElement(tag) {
  const element = createPlainElement(tag);
  if (tag === "style") element.nonce = nonce;
  if (tag === "span") element.setAttribute = setAttribute;
  return element;
}

/** @type {(this: HTMLElement, name: string, value: string) => void} */
function setAttribute(name, value) {
  if (name === "style") this.style.cssText = value;
  else Element.prototype.setAttribute.call(this, name, value);
}

Object.assign(document, { createElement });
