// The entries of Secrets, which the API has in base64 and a user reads and writes as text.

import type { KubeObject } from "./api";

export const decodeBase64 = (text: string) => Uint8Array.from(atob(text ?? ""), (c) => c.charCodeAt(0));
const encodeBase64 = (text: string) => btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));

/** `undefined` for bytes that are not UTF-8. */
export function textOf(bytes: Uint8Array): string | undefined {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return undefined;
  }
}

const isSecret = (object?: KubeObject) => object?.apiVersion === "v1" && object.kind === "Secret";
const entriesOf = (object?: KubeObject) => Object.entries<string>(object?.data ?? {});
const mapOf = (entries: string[][]) => (entries.length ? Object.fromEntries(entries) : undefined);

/** A Secret with its texts in `stringData`, and only its binary entries in `data`. Other objects stay as they are. */
export function withPlainTexts(object: KubeObject): KubeObject {
  if (!isSecret(object)) return object;
  const texts = entriesOf(object).flatMap(([name, value]) => {
    const text = textOf(decodeBase64(value));
    return text === undefined ? [] : [[name, text]];
  });
  const binary = entriesOf(object).filter(([name]) => !texts.some(([other]) => other === name));
  return { ...object, data: mapOf(binary), stringData: mapOf(texts) };
}

/** The reverse of `withPlainTexts`. A patch of `stringData` could not remove an entry. */
export function withEncodedTexts(object: KubeObject): KubeObject {
  if (!isSecret(object)) return object;
  const { stringData, ...rest } = object;
  if (typeof (stringData ?? {}) !== "object" || Array.isArray(stringData))
    throw new Error("stringData has to be a map of names and texts.");
  const encoded = Object.entries(stringData ?? {}).map(([name, text]) => {
    if (typeof text !== "string") throw new Error(`stringData.${name} is not a text. Put its value in quotes.`);
    return [name, encodeBase64(text)];
  });
  return { ...rest, data: { ...rest.data, ...Object.fromEntries(encoded) } };
}

/** Many passwords are valid base64, and would be stored as other bytes. */
export function binaryNotices(before: KubeObject | undefined, after: KubeObject): string[] {
  const changed = isSecret(after) ? entriesOf(after).filter(([name, value]) => before?.data?.[name] !== value) : [];
  return changed
    .filter(([, value]) => textOf(decodeBase64(value)) === undefined)
    .map(([name]) => `data.${name} is read as base64, and stored as binary bytes. To store it as text, put it under stringData.`);
}
