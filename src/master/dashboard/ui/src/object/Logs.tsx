// The log of a container, or those of all pods of a workload in the order of time.

import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError, lines, send, withQuery, type KubeObject } from "../api";
import { download } from "../forms";
import { useList } from "../live";
import { containerStatus } from "../objects";
import { counted, Filter, Problem } from "../parts";
import { apiPath, byId, selectorText } from "../resources";
import { route, navigate } from "../router";
import { connectionEpoch } from "../session";

const LINES_MAX = 2000;
const LINE_LENGTH_MAX = 4000;
/** Each log is a stream of the one connection to the master. */
const PODS_MAX = 30;
const DRAW_MS = 100;
const SOURCE_COLOURS = 6;
const ESCAPE_SEQUENCE = /\x1b\[[\d;?]*[a-zA-Z]/g;

/** The container in the address, else the default one. `pod` can be a template. */
export function selectedContainer(pod: KubeObject): string {
  return (
    route.value.query.container ?? pod.metadata?.annotations?.["kubectl.kubernetes.io/default-container"] ?? pod.spec.containers[0].name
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

interface Line {
  key: number;
  /** RFC 3339 with all nine digits, so that it sorts as text. */
  time: string;
  pod: string;
  text: string;
}

/** Follows a container in each pod. The lines of pods and runs that have ended stay. */
function useLines(pods: KubeObject[], container: string, previous: string) {
  const [state, setState] = useState<{ lines: Line[]; errors: Record<string, string> }>({ lines: [], errors: {} });
  const feed = useRef({
    streams: new Map<string, AbortController>(),
    newest: new Map<string, string>(),
    arrived: [] as Line[],
    count: 0,
    timer: 0,
  }).current;
  const draw = () => {
    const added = feed.arrived.splice(0);
    const byTime = (a: Line, b: Line) => (a.time < b.time ? -1 : a.time > b.time ? 1 : 0);
    feed.timer = 0;
    setState((before) => ({ ...before, lines: [...before.lines, ...added].sort(byTime).slice(-LINES_MAX) }));
  };
  const follow = async ({ namespace, name: pod }: KubeObject["metadata"], signal: AbortSignal) => {
    const query = { container, previous, follow: !previous, timestamps: true, tailLines: Math.ceil(LINES_MAX / pods.length) };
    const response = await send(withQuery(`${apiPath(byId("pods")!, namespace, pod)}/log`, query), { signal });
    setState(({ lines, errors: { [pod]: _, ...errors } }) => ({ lines, errors }));
    // The status of a pod names a container after it has started, so an earlier stream may have had these lines.
    const seenUntil = feed.newest.get(pod) ?? "";
    for await (const batch of lines(response)) {
      for (const line of batch.slice(-LINES_MAX)) {
        const [, second = "", fraction = "", text = line] = line.match(/^(\d{4}-[\dT:-]+)\.?(\d*)\S* (.*)/s) ?? [];
        const time = `${second}.${fraction.padEnd(9, "0")}Z`;
        if (second && time <= seenUntil) continue;
        feed.newest.set(pod, time);
        feed.arrived.push({ key: feed.count++, time, pod, text: text.slice(0, LINE_LENGTH_MAX).replace(ESCAPE_SEQUENCE, "") });
      }
      feed.arrived.splice(0, feed.arrived.length - PODS_MAX * LINES_MAX);
      feed.timer ||= setTimeout(draw, DRAW_MS);
    }
  };
  const runs = new Map(pods.map((pod) => [`${pod.metadata.uid} ${containerStatus(pod, container)?.containerID}`, pod.metadata]));
  useEffect(() => {
    for (const [run, abort] of feed.streams) {
      if (runs.has(run)) continue;
      abort.abort();
      feed.streams.delete(run);
    }
    for (const [run, pod] of runs) {
      if (feed.streams.has(run)) continue;
      const abort = new AbortController();
      feed.streams.set(run, abort);
      follow(pod, abort.signal).catch((error) => {
        const text = error instanceof ApiError ? error.message : `The log of ${pod.name} has broken off.`;
        if (!abort.signal.aborted) setState(({ lines, errors }) => ({ lines, errors: { ...errors, [pod.name]: text } }));
      });
    }
  }, [String([...runs.keys()])]);
  useEffect(() => () => feed.streams.forEach((abort) => abort.abort()), []);
  return { lines: state.lines, errors: pods.flatMap((pod) => state.errors[pod.metadata.name] ?? []) };
}

interface LogProps {
  /** The pod or the workload. */
  name: string;
  template: KubeObject;
  pods: KubeObject[];
  /** For a workload, which pods are shown. */
  note?: ComponentChildren;
}

function LogView({ name, template, pods, note }: LogProps) {
  const { previous = "", times = "", q = "" } = route.value.query;
  const { lines, errors } = useLines(pods, selectedContainer(template), previous);
  const view = useRef<HTMLPreElement>(null);
  const isAtEnd = useRef(true);
  useLayoutEffect(() => {
    if (isAtEnd.current) view.current!.scrollTop = view.current!.scrollHeight;
  });
  const onScroll = () => (isAtEnd.current = view.current!.scrollHeight - view.current!.scrollTop < view.current!.clientHeight + 20);
  const sources = useRef(new Map<string, number>()).current;
  const colour = (pod: string) => (sources.get(pod) ?? sources.set(pod, sources.size).get(pod)!) % SOURCE_COLOURS;
  const shown = lines.filter(({ pod, text }) => `${note ? pod : ""} ${text}`.toLowerCase().includes(q.toLowerCase()));
  const save = () => download(`${name}.log`, shown.map(({ time, pod, text }) => `${time} ${note ? `${pod} ` : ""}${text}\n`).join(""));
  const option = (parameter: string, value: string, title: string) => (
    <label>
      <input type="checkbox" checked={!!value} onChange={() => navigate({ query: { [parameter]: value ? "" : "true" } }, true)} /> {title}
    </label>
  );
  return (
    <>
      <div class="title">
        <ContainerPicker pod={template} />
        {option("previous", previous, "Previous run")}
        {option("times", times, "Timestamps")}
        <span class="quiet">{note}</span>
        <Filter value={q} />
        <button onClick={save}>Download</button>
      </div>
      <Problem text={errors[0] && errors[0] + (errors.length > 1 ? ` (and ${counted(errors.length - 1, "more pod")})` : "")} />
      <pre class="console" ref={view} onScroll={onScroll} tabIndex={0} role="group" aria-label="Log">
        {shown.map(({ key, time, pod, text }) => (
          <div key={key}>
            {times && <span class="time">{time.slice(0, 23)}Z </span>}
            {note && <span class={`source-${colour(pod)}`}>{pod} </span>}
            {`${text}\n`}
          </div>
        ))}
      </pre>
    </>
  );
}

/** Another container, run or master starts with an empty view. */
const viewKey = (template: KubeObject) => [selectedContainer(template), route.value.query.previous, connectionEpoch.value].join();

export function PodLogs({ pod }: { pod: KubeObject }) {
  return <LogView key={viewKey(pod)} name={pod.metadata.name} template={pod} pods={[pod]} />;
}

export function WorkloadLogs({ workload: { metadata, spec } }: { workload: KubeObject }) {
  const { items, isLoaded, error } = useList(apiPath(byId("pods")!, metadata.namespace), { labelSelector: selectorText(spec.selector) });
  if (!isLoaded || error) return <Problem text={error} />;
  const newest = [...items].sort((a, b) => b.metadata.creationTimestamp!.localeCompare(a.metadata.creationTimestamp!));
  const note = items.length > PODS_MAX ? `The newest ${PODS_MAX} of ${items.length} pods` : counted(items.length, "pod");
  return (
    <LogView key={viewKey(spec.template)} name={metadata.name} template={spec.template} pods={newest.slice(0, PODS_MAX)} note={note} />
  );
}
