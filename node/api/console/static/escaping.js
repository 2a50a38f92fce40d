// Makes control and invisible characters visible, so that a name cannot pose as another.
// The rules and the notation are those of node/base/escaping.py, which explains them.

const JOINERS = String.raw`\u180b-\u180f\u200c\u200d\ufe00-\ufe0f\u{e0100}-\u{e01ef}`;
const UNSEEN = String.raw`\p{Cc}\p{Cs}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}\ufff9-\ufffb`; // includes JOINERS
const JOINABLE = String.raw`[^\x00-\x7f${UNSEEN}]`;
const FLAG = String.raw`\u{1f3f4}[\u{e0061}-\u{e007a}]{5}\u{e007f}`;
const HIDDEN = new RegExp(`(${FLAG})|(?![${JOINERS}])[${UNSEEN}]|(?<!${JOINABLE})[${JOINERS}](?!${JOINABLE})`, "gu");
const NAMED = { "\t": "\\t", "\n": "\\n", "\r": "\\r" };

function notation(character) {
  const code = character.codePointAt(0);
  const [letter, digits] = code < 0x100 ? ["x", 2] : code < 0x10000 ? ["u", 4] : ["U", 8];
  return NAMED[character] ?? `\\${letter}${code.toString(16).padStart(digits, "0")}`;
}

/** Returns `text` for display. A `multiline` text keeps its line breaks and tabs. */
export const visible = (text, multiline = false) =>
  text.replace(HIDDEN, (found, flag) => (flag || (multiline && found in NAMED) ? found : notation(found)));

/** Undoes `visible(original)` in a text that the user has edited. Other backslashes stay as typed. */
export function restoreHidden(edited, original, multiline) {
  const escaped = [...original.matchAll(HIDDEN)].map(([found]) => found).filter((found) => visible(found, multiline) !== found);
  return [...new Set(escaped)].reduce((text, found) => text.replaceAll(notation(found), found), edited);
}
