import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError, lines, send, withQuery, type KubeObject } from "./api";
import { Problem } from "./parts";
import { apiPath, byId } from "./resources";
import { route, navigate } from "./router";
import { connectionEpoch } from "./session";

const LINES_MAX = 2000;
const LINE_LENGTH_MAX = 4000;
const ESCAPE_SEQUENCE = /\x1b\[[\d;?]*[a-zA-Z]/g;

/** The container in the address, else the pod's default one. */
export function selectedContainer(pod: KubeObject): string {
  return (
    route.value.query.container ?? pod.metadata.annotations?.["kubectl.kubernetes.io/default-container"] ?? pod.spec.containers[0].name
  );
}

export function ContainerPicker({ pod }: { pod: KubeObject }) {
  const all = [...pod.spec.containers, ...(pod.spec.initContainers ?? []), ...(pod.spec.ephemeralContainers ?? [])];
  return (
    <select
      aria-label="Container"
      value={selectedContainer(pod)}
      onChange={(event) => navigate({ query: { container: event.currentTarget.value } }, true)}
    >
      {all.map(({ name }) => (
        <option value={name}>{name}</option>
      ))}
    </select>
  );
}

export function Logs({ pod }: { pod: KubeObject }) {
  const { previous = "", q = "" } = route.value.query;
  const container = selectedContainer(pod);
  const status = [...(pod.status?.containerStatuses ?? []), ...(pod.status?.initContainerStatuses ?? [])].find((s) => s.name === container);
  const [state, setState] = useState<{ lines: string[]; error?: string }>({ lines: [] });
  useEffect(() => {
    const abort = new AbortController();
    const path = `${apiPath(byId("pods")!, pod.metadata.namespace, pod.metadata.name)}/log`;
    setState({ lines: [] });
    (async () => {
      const response = await send(withQuery(path, { container, previous, follow: !previous, tailLines: LINES_MAX }), {
        signal: abort.signal,
      });
      for await (const batch of lines(response)) {
        const added = batch.map((line) => line.slice(0, LINE_LENGTH_MAX).replace(ESCAPE_SEQUENCE, ""));
        setState((before) => ({ lines: [...before.lines, ...added].slice(-LINES_MAX) }));
      }
    })().catch((error) => {
      if (!abort.signal.aborted)
        setState((before) => ({ ...before, error: error instanceof ApiError ? error.message : "The log has broken off." }));
    });
    return () => abort.abort();
  }, [container, previous, status?.containerID, connectionEpoch.value]);

  const view = useRef<HTMLPreElement>(null);
  const isAtEnd = useRef(true);
  useLayoutEffect(() => {
    if (isAtEnd.current) view.current!.scrollTop = view.current!.scrollHeight;
  });
  const onScroll = () => (isAtEnd.current = view.current!.scrollHeight - view.current!.scrollTop < view.current!.clientHeight + 20);
  return (
    <>
      <div class="title">
        <ContainerPicker pod={pod} />
        <label>
          <input type="checkbox" checked={!!previous} onChange={() => navigate({ query: { previous: previous ? "" : "true" } }, true)} />{" "}
          Previous run
        </label>
        <input
          type="search"
          aria-label="Filter"
          placeholder="Filter"
          value={q}
          onInput={(event) => navigate({ query: { q: event.currentTarget.value } }, true)}
        />
      </div>
      <Problem text={state.error} />
      <pre class="console" ref={view} onScroll={onScroll} tabIndex={0} role="group" aria-label="Log">
        {state.lines.filter((line) => line.toLowerCase().includes(q.toLowerCase())).join("\n")}
      </pre>
    </>
  );
}
