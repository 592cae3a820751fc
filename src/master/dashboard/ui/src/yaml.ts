// Writes YAML, and has the master read it, so that a text means the same here as for kubectl.

import { type KubeObject, send } from "./api";

/** The documents of a text, without the empty ones. Throws with the line of the first mistake. */
export async function parseDocuments(text: string): Promise<(KubeObject & { apiVersion: string; kind: string })[]> {
  const response = await send("api/yaml", { method: "POST", text, headers: { "Content-Type": "application/yaml" } });
  return JSON.parse(await response.text(), (_, value) => {
    if (Number.isInteger(value) && !Number.isSafeInteger(value))
      throw new Error(`A browser cannot hold the number near ${value} exactly. Use kubectl for this object.`);
    return value;
  });
}

const KEYWORD = /^(y|yes|n|no|true|false|on|off|null)$/i;
/** It begins with a letter or a slash, or has a letter that no number has, as in `100m`. */
const PLAIN = /^([a-z/][\w ./@=+,()*:-]*|--?[a-z][\w ./@=+,()*:-]*|\d[\w./-]*[g-np-wyz][\w./-]*)$/i;
/** Line breaks other than the line feed, and what an editor or a parser would not keep. */
const UNPRINTABLE = /[^\n\t\x20-\x7e\xa0-\u2027\u202a-\ufefe\uff00-\ufffd]/g;

/** A text has quotes unless it is certain to be read as that text. */
function scalar(value: unknown): string {
  if (typeof value === "string" && PLAIN.test(value) && !KEYWORD.test(value) && !/: |[: ]$/.test(value)) return value;
  return JSON.stringify(value ?? null).replace(UNPRINTABLE, (c) => `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

const isBlock = (value: unknown): value is string =>
  typeof value === "string" && /^\S.*\n/.test(value) && !/\n\s*\n$|\n[ \t]+$/.test(value) && value.search(UNPRINTABLE) < 0;

/** The lines of a list or a map that has entries. */
function entryLines(value: unknown): string[] {
  if (typeof value !== "object" || value === null) return [];
  const isList = Array.isArray(value);
  const indented = (lines: string[]) => lines.map((line) => line && `  ${line}`);
  return Object.entries(value).flatMap(([key, inner]) => {
    if (inner === undefined) return [];
    const start = isList ? "-" : `${scalar(key)}:`;
    if (isBlock(inner)) return [`${start} ${inner.endsWith("\n") ? "|" : "|-"}`, ...indented(inner.replace(/\n$/, "").split("\n"))];
    const lines = entryLines(inner);
    if (!lines.length) return [`${start} ${scalar(inner)}`];
    return isList ? [`- ${lines[0]}`, ...indented(lines.slice(1))] : [start, ...indented(lines)];
  });
}

export const toYaml = (value: unknown) => `${entryLines(value).join("\n") || scalar(value)}\n`;
