// Makes texts of the cluster and of the user fit for the page.

/** Characters without a width. Some reverse the words after them. Joiners and the marks of right-to-left scripts stay. */
const INVISIBLE = /[\u200b\u202a-\u202e\u2060\u2066-\u2069]/g;
// eslint-disable-next-line no-control-regex
const ESCAPE_SEQUENCE = /[\x1b\ufffd]\[[\d;?]*[a-zA-Z]/g;

export const withInvisiblesShown = (text: string) =>
  text.replace(INVISIBLE, (character) => `<U+${character.charCodeAt(0).toString(16).toUpperCase()}>`);

/** Without the colours and other controls of terminals. A master may have replaced their first character. */
export const withoutEscapes = (text: string) => text.replace(ESCAPE_SEQUENCE, "");

/** The API server words its refusals as upstream's does, with the internals of Go programs. */
export const withoutInternals = (message: string) =>
  message
    .replace(/^failed to create typed patch object \(.*?\): /, "")
    .replace(/&value\.valueUnstructured\{Value:(.*?)\}(?=$|[\s,;\]])/gm, "$1")
    .replace(/(, )?<nil>: Invalid value: "?null"?: some validation rules were not checked[^,\]]*/, "")
    .replace(/<nil>: Invalid value: (""|null): /g, "");

/** The words of a command line, with the quotes and backslashes of a shell. Throws if a quote is not closed. */
export function shellWords(line: string): string[] {
  const part = /'([^']*)'|"((?:[^"\\]|\\.)*)"|\\(.)|([^\s'"\\])/g;
  const word = new RegExp(`(?:${part.source})+`, "g");
  if (line.replace(word, "").trim()) throw new Error("The command has a quote that is not closed, or ends with a backslash.");
  const unquoted = (_: string, single?: string, double?: string, escaped?: string, plain?: string) =>
    single ?? double?.replace(/\\([\\"$`])/g, "$1") ?? escaped ?? plain!;
  return (line.match(word) ?? []).map((found) => found.replace(part, unquoted));
}
