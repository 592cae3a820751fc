// The log of a container, or those of all pods of a workload in the order of time.

import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError, lines, send, sleep, withQuery, type KubeObject } from "../api";
import { download, useTask } from "../forms";
import { useList } from "../live";
import { announce } from "../Notices";
import { containerStatus } from "../objects";
import { counted, Filter, Problem } from "../parts";
import { apiPath, byId, selectorText } from "../resources";
import { route, navigate } from "../router";
import { connectionEpoch } from "../session";
import { withoutEscapes } from "../texts";

const LINES_MAX = 2000;
const LINE_LENGTH_MAX = 4000;
/** Each log is a stream of the one connection to the master. */
const PODS_MAX = 30;
const DRAW_MS = 100;
const SOURCE_COLOURS = 6;
const RETRY_MS = 1500;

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

let lineCount = 0;
const byTime = (a: Line, b: Line) => (a.time < b.time ? -1 : a.time > b.time ? 1 : 0);
const shortened = (text: string) =>
  text.length > LINE_LENGTH_MAX
    ? `${text.slice(0, LINE_LENGTH_MAX)}… [${text.length - LINE_LENGTH_MAX} more characters in the download]`
    : text;

/** Requests the log of a pod. Its lines come in the batches in which they arrive. */
async function openLog({ namespace, name: pod }: KubeObject["metadata"], query: Parameters<typeof withQuery>[1], signal?: AbortSignal) {
  const response = await send(withQuery(`${apiPath(byId("pods")!, namespace, pod)}/log`, { ...query, timestamps: true }), { signal });
  let time = "";
  const parse = (line: string): Line => {
    const [, second, fraction, text = line] = line.match(/^(\d{4}-[\dT:-]+)\.?(\d*)\S* (.*)/s) ?? [];
    if (second) time = `${second}.${fraction.padEnd(9, "0")}Z`;
    return { key: lineCount++, time, pod, text: withoutEscapes(text) };
  };
  return (async function* () {
    for await (const batch of lines(response)) yield batch.map(parse);
  })();
}

/** Follows a container in each pod. The lines of pods and runs that have ended stay. */
function useLines(pods: KubeObject[], container: string, previous: string) {
  const [shown, setShown] = useState({ lines: [] as Line[], isCut: false });
  const [errors, setErrors] = useState<Record<string, string>>({});
  const feed = useRef({
    streams: new Map<string, AbortController>(),
    newest: new Map<string, string>(),
    arrived: [] as Line[],
    isCut: false,
    timer: 0,
    pods,
  }).current;
  feed.pods = pods;
  const draw = () => {
    const added = feed.arrived.splice(0);
    feed.timer = 0;
    setShown((before) => {
      const all = [...before.lines, ...added].sort(byTime);
      return { lines: all.slice(-LINES_MAX), isCut: before.isCut || feed.isCut || all.length > LINES_MAX };
    });
  };
  const read = async (pod: KubeObject["metadata"], signal: AbortSignal) => {
    // An earlier stream may have had these lines: one that has broken off, or one from before the status named its container.
    const seenUntil = feed.newest.get(pod.name) ?? "";
    const tailLines = Math.ceil(LINES_MAX / pods.length);
    const batches = await openLog(pod, { container, previous, follow: !previous, tailLines }, signal);
    setErrors(({ [pod.name]: _, ...others }) => others);
    let count = 0;
    for await (const batch of batches) {
      const added = batch.filter(({ time }) => !time || time > seenUntil);
      if (!added.length) continue;
      feed.isCut ||= (count += added.length) >= tailLines;
      feed.newest.set(pod.name, added.at(-1)!.time);
      feed.arrived.push(...added.slice(-LINES_MAX).map((line) => ({ ...line, text: shortened(line.text) })));
      feed.arrived.splice(0, feed.arrived.length - PODS_MAX * LINES_MAX);
      feed.timer ||= setTimeout(draw, DRAW_MS);
    }
  };
  const follow = async (pod: KubeObject["metadata"], signal: AbortSignal) => {
    const report = (text: string) => signal.aborted || setErrors((others) => ({ ...others, [pod.name]: text }));
    const isRunning = () => feed.pods.some((p) => p.metadata.uid === pod.uid && containerStatus(p, container)?.state?.running);
    while (!signal.aborted) {
      const error: Error | undefined = await read(pod, signal).catch((error) => error);
      if (error instanceof ApiError && error.code < 500) return report(error.message);
      // A stream also ends without an error when the node's agent stops. The end of a container reaches its status a moment later.
      if (!error) await sleep(RETRY_MS);
      if (!error && (previous || !isRunning())) return;
      report(`The log of ${pod.name} has broken off, and is requested again. ${error instanceof ApiError ? error.message : ""}`);
      if (error) await sleep(RETRY_MS);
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
      follow(pod, abort.signal);
    }
  }, [String([...runs.keys()])]);
  useEffect(() => () => feed.streams.forEach((abort) => abort.abort()), []);
  return { ...shown, errors: pods.flatMap((pod) => errors[pod.metadata.name] ?? []) };
}

/** All that the nodes still have, in full length, and the lines of `shown` that are from pods and runs that have gone. */
async function allLines(pods: KubeObject[], container: string, previous: string, shown: Line[]): Promise<Line[]> {
  const batches: Line[][] = [];
  const read = async ({ metadata }: KubeObject) => {
    for await (const batch of await openLog(metadata, { container, previous })) batches.push(batch);
  };
  await Promise.all(
    pods.map((pod) => read(pod).catch((error) => announce(`The download may lack lines of ${pod.metadata.name}: ${error.message}`))),
  );
  const all = batches.flat();
  const known = new Set(all.map(({ pod, time }) => pod + time));
  return [...all, ...shown.filter(({ pod, time }) => !known.has(pod + time))].sort(byTime);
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
  const task = useTask();
  const { lines, isCut, errors } = useLines(pods, selectedContainer(template), previous);
  const view = useRef<HTMLPreElement>(null);
  const isAtEnd = useRef(true);
  useLayoutEffect(() => {
    if (isAtEnd.current) view.current!.scrollTop = view.current!.scrollHeight;
  });
  const onScroll = () => (isAtEnd.current = view.current!.scrollHeight - view.current!.scrollTop < view.current!.clientHeight + 20);
  const sources = useRef(new Map<string, number>()).current;
  const colour = (pod: string) => (sources.get(pod) ?? sources.set(pod, sources.size).get(pod)!) % SOURCE_COLOURS;
  const matches = ({ text }: Line) => text.toLowerCase().includes(q.toLowerCase());
  const shown = lines.filter(matches);
  const save = async () => {
    const all = (await allLines(pods, selectedContainer(template), previous, lines)).filter(matches);
    download(`${name}.log`, all.map(({ time, pod, text }) => `${time} ${note ? `${pod} ` : ""}${text}\n`).join(""));
  };
  const ended = !note && !previous && containerStatus(pods[0], selectedContainer(template))?.state?.terminated;
  const remarks = [
    isCut && `Only the newest ${lines.length} lines are here. Download has all that ${q ? "match" : "the node keeps"}.`,
    q && `The filter shows ${shown.length} of ${counted(lines.length, "line")}.`,
    ended && `The container has ended with exit code ${ended.exitCode}.`,
  ];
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
        <button disabled={task.isBusy} onClick={() => task.start(save)}>
          Download
        </button>
      </div>
      <p class="quiet selection" role="status">
        {remarks.filter(Boolean).join(" ") || undefined}
      </p>
      <Problem
        text={task.error ?? (errors[0] && errors[0] + (errors.length > 1 ? ` (and ${counted(errors.length - 1, "more pod")})` : ""))}
      />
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
