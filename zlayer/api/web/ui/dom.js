// A minimal virtual DOM. Views return trees of `h`, and `show` changes only the parts of the document that differ. So
// focus, selection and scroll position stay, and screen readers announce only changes. Users' texts never become
// markup.

const SVG = "http://www.w3.org/2000/svg";
const trees = new WeakMap(); // DOM node → its tree

// Attributes: `key` identifies siblings whose order may change; `on…` is a function; false and null omit the
// attribute. `own` is a function that gets the element at each update and manages its children itself.
export function h(tag, attributes, ...children) {
  return { tag, key: attributes?.key, attributes: attributes ?? {}, children };
}

export function show(parent, children) {
  const newTrees = [children].flat(Infinity).filter((one) => one !== false && one !== "" && one != null);
  const keyed = new Map();
  for (const node of parent.childNodes) {
    const key = trees.get(node)?.key;
    if (key !== undefined) keyed.set(key, node);
  }
  let at = parent.firstChild;
  for (const tree of newTrees) {
    const found = tree.key === undefined ? at : keyed.get(tree.key);
    const node = found && fits(found, tree) ? found : make(tree, parent);
    if (node !== at && node === found && node.contains(document.activeElement)) at = moveBehind(node, at);
    else if (node === at) at = at.nextSibling;
    else parent.insertBefore(node, at);
    update(node, tree);
  }
  while (at) {
    const next = at.nextSibling;
    at.remove();
    at = next;
  }
}

// A moved element loses the focus. So its earlier siblings from `first` on move behind it instead.
function moveBehind(node, first) {
  const siblings = [];
  for (let at = first; at !== node; at = at.nextSibling) siblings.push(at);
  node.after(...siblings);
  return first;
}

function fits(node, tree) {
  if (typeof tree !== "object") return node.nodeType === Node.TEXT_NODE;
  const shown = trees.get(node);
  return shown !== undefined && shown.tag === tree.tag && shown.key === tree.key;
}

function make(tree, parent) {
  if (typeof tree !== "object") return document.createTextNode("");
  const isDrawn = tree.tag === "svg" || parent.namespaceURI === SVG;
  return isDrawn ? document.createElementNS(SVG, tree.tag) : document.createElement(tree.tag);
}

function update(node, tree) {
  if (typeof tree !== "object") {
    if (node.data !== String(tree)) node.data = tree;
    return;
  }
  const before = trees.get(node)?.attributes ?? {};
  trees.set(node, tree);
  for (const name of new Set([...Object.keys(before), ...Object.keys(tree.attributes)])) {
    if (name !== "key" && name !== "own") change(node, name, before[name], tree.attributes[name]);
  }
  if (tree.attributes.own) tree.attributes.own(node);
  else show(node, tree.children);
  // A select accepts a value only after its options exist.
  if (tree.tag === "select" && "value" in tree.attributes) node.value = tree.attributes.value;
}

function change(node, name, before, now) {
  if (name.startsWith("on")) node[name] = now ?? null;
  else if (before === now) return;
  else if (name === "value" || name === "checked") node[name] = now;
  else if (now === false || now == null) node.removeAttribute(name);
  else node.setAttribute(name, now === true ? "" : now);
}
