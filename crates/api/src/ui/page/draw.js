// @ts-check
/** Views are data. `draw` makes the document match them, and keeps what is there already: focus, selection, scroll position. */

const SVG = 'http://www.w3.org/2000/svg';
/** The key of a view that is made once and drawn many times. It is skipped then. */
export const REUSED = Symbol('reused');
const NONE = Object.freeze({});
const PROPERTIES = new Set(['value', 'checked', 'selected', 'disabled', 'hidden']);

/** @typedef {{ tag: string, attributes: Record<string, any>, children: (View | string)[] }} View */

/** Describes an element. `null` and `false` among the children stand for nothing. A `key` tells it from others of its kind.
 * @param {string} tag @param {Record<string, any> | null} [attributes] @param {...any} children @returns {View} */
export const h = (tag, attributes, ...children) => ({ tag, attributes: attributes ?? NONE, children: flatten(children, []) });

/** @param {any[]} children @param {(View | string)[]} flat */
function flatten(children, flat) {
  for (const child of children) {
    if (Array.isArray(child)) flatten(child, flat);
    else if (child !== null && child !== undefined && child !== false) flat.push(typeof child === 'object' ? child : String(child));
  }
  return flat;
}

/** @param {Element} parent @param {...(View | string)} views */
export const draw = (parent, ...views) => drawChildren(parent, views);

/** A table with a thousand rows has some 20,000 nodes, and most stay as they are. For those this allocates nothing.
 * @param {Element} parent @param {(View | string)[]} views */
function drawChildren(parent, views) {
  /** The children by their keys, once one is not in its place. @type {Map<any, any> | undefined} */
  let known;
  let at = /** @type {any} */ (parent.firstChild);
  for (const view of views) {
    const key = typeof view === 'string' ? undefined : view.attributes.key;
    let node = at;
    if (key !== undefined && at?.key !== key) {
      known ??= new Map(Array.from(/** @type {any} */ (parent.childNodes), (child) => [child.key, child]));
      node = known.get(key);
    }
    if (!fits(node, view, key)) node = create(view, parent);
    if (node === at) at = at.nextSibling;
    else parent.insertBefore(node, at);
    if (node.viewDrawn === view) continue;
    // Keeping every view alive would make work for the garbage collector.
    node.viewDrawn = typeof view === 'string' || key === REUSED ? view : undefined;
    if (typeof view === 'string') {
      node.data = view;
    } else {
      update(node, view.attributes);
      drawChildren(node, view.children);
    }
  }
  while (at) {
    const next = at.nextSibling;
    at.remove();
    at = next;
  }
}

/** @param {any} node @param {View | string} view @param {any} key */
function fits(node, view, key) {
  if (!node) return false;
  return typeof view === 'string' ? node.nodeType === Node.TEXT_NODE : node.localName === view.tag && node.key === key;
}

/** @param {View | string} view @param {Element} parent */
function create(view, parent) {
  if (typeof view === 'string') return document.createTextNode(view);
  const isDrawing = view.tag === 'svg' || parent.namespaceURI === SVG;
  const node = /** @type {any} */ (isDrawing ? document.createElementNS(SVG, view.tag) : document.createElement(view.tag));
  node.key = view.attributes.key;
  return node;
}

/** @param {any} node @param {Record<string, any>} attributes */
function update(node, attributes) {
  const before = node.attributesDrawn ?? NONE;
  for (const name in before) if (!(name in attributes)) set(node, name, null);
  // What somebody has typed since is kept, unless the view says otherwise.
  for (const name in attributes) {
    const [value, old] = [attributes[name], before[name]];
    // Each view has new handlers. The listener that is there finds them.
    if (value !== old && !(typeof value === 'function' && typeof old === 'function')) set(node, name, value);
  }
  node.attributesDrawn = attributes;
}

/** @param {any} node @param {string} name @param {any} value */
function set(node, name, value) {
  if (name === 'key') return;
  if (name.startsWith('on')) node[name] = value ? (/** @type {Event} */ event) => node.attributesDrawn[name](event) : null;
  else if (PROPERTIES.has(name)) {
    // A number that is being typed, such as `0.`, would lose its point.
    if (node[name] !== value) node[name] = value ?? '';
  } else if (value === null || value === undefined || value === false) node.removeAttribute(name);
  else node.setAttribute(name, value === true ? '' : value);
}
