// Shows objects as manifests, and saves the changes that a user has made to one.

import { call, send, warningsOf, withQuery, type KubeObject } from "./api";
import { isEqual, mergePatch } from "./mergePatch";
import { binaryNotices, withPlainTexts } from "./secrets";
import { toYaml } from "./yaml";

/** How often a patch is sent if another write comes between it and its read. */
const TRIES_MAX = 5;
const MANAGER = "kontiki-dashboard";

/** The object without the fields that the server writes. Its uid tells it from a later object of the same name. */
export function editable({ apiVersion, kind, metadata, status: _, ...rest }: KubeObject): string {
  const { managedFields, resourceVersion, generation, creationTimestamp, ...own } = metadata as any;
  return toYaml(withPlainTexts({ apiVersion, kind, metadata: own, ...rest }));
}

/** The result of a write or of its dry run. */
export interface Written {
  before?: KubeObject;
  after: KubeObject;
  /** What a diff does not show. */
  notices: string[];
}

/** Names the other managers that lose fields by a write. */
function takeoverNotice(before: KubeObject, after: KubeObject): string {
  const entries = ({ metadata }: KubeObject) => (metadata.managedFields ?? []) as { manager: string; fieldsV1: unknown }[];
  const losers = entries(before)
    .filter((old) => old.manager !== MANAGER && !entries(after).some((e) => e.manager === old.manager && isEqual(e.fieldsV1, old.fieldsV1)))
    .map((old) => old.manager);
  return losers.length ? `This takes fields over from ${losers.join(", ")}, which may set them back or report a conflict.` : "";
}

/** Sends a write as the dashboard's field manager. Unknown fields are refused. */
export async function write(
  path: string,
  method: string,
  type: string,
  body: unknown,
  isDryRun: boolean,
  before?: KubeObject,
): Promise<Written> {
  const url = withQuery(path, { fieldManager: MANAGER, fieldValidation: "Strict", dryRun: isDryRun && "All" });
  const response = await send(url, { method, body, headers: { "Content-Type": `application/${type}` } });
  const after = await response.json();
  const notices = [...warningsOf(response), ...binaryNotices(before, after), before ? takeoverNotice(before, after) : ""];
  return { before, after, notices: notices.filter(Boolean) };
}

/** Sends only the change from `base` to `edited`, so that other fields keep their values and their managers. */
export async function update(path: string, base: KubeObject, edited: KubeObject, isDryRun: boolean): Promise<Written> {
  for (let tries = 1; ; tries++) {
    const live: KubeObject = await call(path);
    const { uid, resourceVersion } = live.metadata;
    if (uid !== base.metadata.uid)
      throw new Error("The object was deleted and created again. Copy your change, discard it, and make it again.");
    const change = mergePatch(base, edited, live);
    const body = { ...change, metadata: { ...change.metadata, uid, resourceVersion } };
    try {
      return await write(path, "PATCH", "merge-patch+json", body, isDryRun, live);
    } catch (error: any) {
      if (error.code !== 409 || tries === TRIES_MAX) throw error;
    }
  }
}
