// The change that a user has made to an object, as a JSON merge patch (RFC 7386).

const isMap = (value: unknown) => typeof value === "object" && value !== null && !Array.isArray(value);
const keysOf = (a: object, b: object) => Object.keys({ ...a, ...b });
const field = (map: any, key: string) => (map && Object.hasOwn(map, key) ? map[key] : undefined);

export function isEqual(a: any, b: any): boolean {
  const areContainers = (isMap(a) && isMap(b)) || (Array.isArray(a) && Array.isArray(b));
  return areContainers ? keysOf(a, b).every((key) => isEqual(field(a, key), field(b, key))) : a === b;
}

/** The patch from `base` to `edited`. Throws if it would overwrite a value that has changed in `live`; a list is one value. */
export function mergePatch(base: any, edited: any, live: any, path = ""): any {
  if (isMap(edited) && isMap(base ?? {}) && isMap(live)) {
    const changed = keysOf(base, edited).filter((key) => !isEqual(field(base, key), field(edited, key)));
    return Object.fromEntries(
      changed.map((key) => [key, mergePatch(field(base, key), field(edited, key), field(live, key), `${path}.${key}`)]),
    );
  }
  if (!isEqual(live, base) && !isEqual(live, edited))
    throw new Error(`${path} has changed since you began to edit. Copy your change, discard it, and make it again.`);
  return edited ?? null;
}
