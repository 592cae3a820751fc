// Hooks that keep data current: lists by a watch, and other answers by polling.

import { signal } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import { ApiError, call, lines, send, sleep, withQuery, type KubeObject } from "./api";
import { connectionEpoch, hasQuorum } from "./session";

const PAGE_SIZE = 2500;
/** Changes are drawn together at this interval. */
const DRAW_MS = 150;
const RETRY_MS = 1000;
const TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io";

export interface Column {
  name: string;
  type: string;
  priority: number;
}

export interface LiveList {
  /** In the order of namespace and name. The rows of a table have their metadata, `cells` and the time `receivedAt`. */
  items: KubeObject[];
  columns: Column[];
  isLoaded: boolean;
  error?: string;
}

const EMPTY: LiveList = { items: [], columns: [], isLoaded: false };
const keyOf = ({ metadata }: KubeObject) => `${metadata.namespace ?? ""} ${metadata.name}`;
const rowsOf = (table: any): KubeObject[] =>
  (table.rows ?? []).map(({ object, cells }: any) => ({ metadata: object.metadata, cells, receivedAt: Date.now() }));

/** The errors of the page's requests that keep failing, by their paths. What they deliver is missing or out of date. */
export const failingRequests = signal<Record<string, string>>({});

/** Returns the function that takes the result of each try. A single failure is common, as when a master restarts. */
function trackFailures(path: string, until: AbortSignal) {
  let count = 0;
  const track = (error?: Error) => {
    count = error && !until.aborted ? count + 1 : 0;
    const { [path]: before, ...others } = failingRequests.peek();
    if (count > 1) failingRequests.value = { ...others, [path]: error!.message };
    else if (before) failingRequests.value = others;
  };
  until.addEventListener("abort", () => track());
  return track;
}

function withoutManagedFields(object: KubeObject) {
  delete object.metadata.managedFields;
  return object;
}

/** Lists and watches until the signal ends it. A watch that breaks goes on where it was. */
async function follow(path: string, isTable: boolean, signal: AbortSignal, publish: (list: LiveList) => void) {
  const options = { signal, headers: isTable ? { Accept: TABLE } : undefined };
  let objects = new Map<string, KubeObject>();
  let columns: Column[] = [];
  let version = "";
  let timer = 0;
  const track = trackFailures(path, signal);
  const draw = () => {
    timer = 0;
    if (!signal.aborted) publish({ items: [...objects.keys()].sort().map((key) => objects.get(key)!), columns, isLoaded: true });
  };
  while (!signal.aborted) {
    try {
      if (!version) {
        const listed = new Map<string, KubeObject>();
        const resourceVersion = hasQuorum.value ? "" : "0";
        let page: any;
        do {
          page = await call(withQuery(path, { limit: PAGE_SIZE, continue: page?.metadata.continue, resourceVersion }), options);
          for (const object of isTable ? rowsOf(page) : (page.items ?? [])) listed.set(keyOf(object), withoutManagedFields(object));
          columns = page.columnDefinitions ?? columns;
        } while (page.metadata.continue);
        [objects, version] = [listed, page.metadata.resourceVersion];
      }
      draw();
      const watch = await send(withQuery(path, { watch: true, resourceVersion: version, timeoutSeconds: 300 }), options);
      track();
      for await (const batch of lines(watch)) {
        for (const { type, object } of batch.map((line) => JSON.parse(line))) {
          if (type === "ERROR") throw new ApiError(object.code, object.message);
          for (const changed of isTable ? rowsOf(object) : [object]) {
            version = changed.metadata.resourceVersion;
            if (type === "DELETED") objects.delete(keyOf(changed));
            else objects.set(keyOf(changed), withoutManagedFields(changed));
          }
        }
        timer ||= setTimeout(draw, DRAW_MS);
      }
    } catch (error) {
      if (error instanceof ApiError) version = "";
      const isRefused = error instanceof ApiError && error.code < 500 && ![410, 429].includes(error.code);
      // Other errors leave the objects on the page, and with them its editors, dialogs and shells.
      track(isRefused ? undefined : (error as Error));
      if (isRefused && !signal.aborted) {
        publish({ ...EMPTY, isLoaded: true, error: error.message });
        await sleep(5 * RETRY_MS);
      }
    }
    await sleep(RETRY_MS);
  }
}

/** The objects of a collection; none for the path `null`. */
export function useList(
  path: string | null,
  selectors: { labelSelector?: string; fieldSelector?: string } = {},
  isTable = false,
): LiveList {
  const url = path && withQuery(path, selectors);
  const [state, setState] = useState({ url, list: EMPTY });
  useEffect(() => {
    const abort = new AbortController();
    if (url) follow(url, isTable, abort.signal, (list) => setState({ url, list }));
    return () => abort.abort();
  }, [url, connectionEpoch.value, hasQuorum.value]);
  return state.url === url ? state.list : EMPTY;
}

/** The last answer for a path, which is requested again after each interval. */
export function usePoll<T>(path: string | null, intervalMs: number): { data?: T; error?: ApiError } {
  const [state, setState] = useState<{ path: string | null; data?: T; error?: ApiError }>({ path });
  useEffect(() => {
    const abort = new AbortController();
    const { signal } = abort;
    const track = trackFailures(path ?? "", signal);
    (async () => {
      for (let isFirst = true; path && !signal.aborted; isFirst = false) {
        try {
          if (isFirst || !document.hidden) setState({ path, data: await call<T>(path, { signal }) });
          track();
          await sleep(intervalMs);
        } catch (error) {
          if (error instanceof ApiError) setState({ path, error });
          track(error instanceof ApiError ? undefined : (error as Error));
          await sleep(error instanceof ApiError ? Math.min(intervalMs, 10 * RETRY_MS) : RETRY_MS);
        }
      }
    })();
    return () => abort.abort();
  }, [path, connectionEpoch.value]);
  return state.path === path ? state : {};
}
