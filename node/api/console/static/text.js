// Decodes text for a preview. Objects rarely state their encoding, so it is detected.

const BYTE_ORDER_MARKS = { "utf-8": [0xef, 0xbb, 0xbf], "utf-16le": [0xff, 0xfe], "utf-16be": [0xfe, 0xff] };

const encodingFromBom = (data) => Object.keys(BYTE_ORDER_MARKS).find((name) => BYTE_ORDER_MARKS[name].every((byte, at) => data[at] === byte));

/** UTF-16 has a zero in the same half of every space, digit and line end. Other text has no zeros. */
function encodingFromZeros(data) {
  const zeros = [0, 0];
  data.forEach((byte, at) => { zeros[at % 2] += byte === 0; });
  if (Math.max(...zeros) < data.length / 40 || Math.min(...zeros) > Math.max(...zeros) / 4) return undefined;
  return zeros[1] > zeros[0] ? "utf-16le" : "utf-16be";
}

/** Returns {text, encoding}. `partial`: the bytes are the start of the object and may end inside a character. */
export function decodeText(data, contentType, partial) {
  const decode = (encoding, fatal) => {
    const decoder = new TextDecoder(encoding, { fatal });
    return { text: decoder.decode(data, { stream: partial }), encoding: decoder.encoding };
  };
  const certain = encodingFromBom(data) ?? (data.includes(0) ? encodingFromZeros(data) : undefined);
  if (certain) return decode(certain, false);
  const declared = /charset="?([\w-]+)/i.exec(contentType)?.[1];
  for (const encoding of declared ? [declared, "utf-8"] : ["utf-8"]) {
    try {
      return decode(encoding, true);
    } catch {
      // The name is unknown or the bytes do not fit it. Windows-1252 fits any bytes.
    }
  }
  return decode("windows-1252", false);
}
