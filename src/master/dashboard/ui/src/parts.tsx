// Small components that all pages use.

import { signal } from "@preact/signals";
import type { ComponentChildren, FunctionComponent } from "preact";
import { useEffect, useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import type { KubeObject } from "./api";
import { byKind, objectHref } from "./resources";
import { navigate } from "./router";
import { isStale } from "./session";

export type Tone = "good" | "warn" | "bad" | "";

export const now = signal(Date.now());
setInterval(() => (now.value = Date.now()), 5000);

/** As in `5m`. */
export function duration(ms: number): string {
  const seconds = Math.abs(ms) / 1000;
  const [unit, length] = Object.entries({ y: 31536000, d: 86400, h: 3600, m: 60 }).find(([, s]) => seconds >= 2 * s) ?? ["s", 1];
  return `${Math.floor(seconds / length)}${unit}`;
}

/** The time since or until a moment. */
export const age = (time?: string) => (time ? duration(Math.max(now.value, Date.now()) - Date.parse(time)) : "");

export const sentence = (text = "") => text && `${text.charAt(0).toUpperCase()}${text.slice(1).replace(/\.$/, "")}.`;

/** As in `1 pod` and `2 pods`. */
export const counted = (count: number, one: string, many = `${one}s`) => `${count} ${count === 1 ? one : many}`;

/** The tone of a word in a column with a status. */
export function toneOf(word: string): Tone {
  if (/Err|BackOff|Fail|Invalid|OOM|Evicted|NotReady|Unreachable|Unknown|Lost|Warning|False/.test(word)) return "bad";
  if (/^(Running|Ready|Active|Bound|Complete|Completed|Succeeded|Available|True|UpToDate)$/.test(word)) return "good";
  return /Pending|Creating|Init|Terminating|Removing|Disabled|Suspended|Staging|Changing|Draining|Progressing/.test(word) ? "warn" : "";
}

export function Badge({ tone, children }: { tone: Tone; children: ComponentChildren }) {
  return <span class={`badge ${tone}`}>{children}</span>;
}

/** The state of an object. While the page is out of date, a good one may no longer hold. */
export function State({ tone, children }: { tone: Tone; children: ComponentChildren }) {
  return isStale.value && tone === "good" ? <Badge tone="">was {children}</Badge> : <Badge tone={tone}>{children}</Badge>;
}

/** Says that a list is cut, if it is. `all` is the address of the whole list. */
export function Cut({ shown, total, all }: { shown: number; total: number; all?: string }) {
  return shown < total ? (
    <p class="quiet">
      {shown} of {total} are shown. {all && <a href={all}>Show all {total}</a>}
    </p>
  ) : null;
}

interface CardProps {
  title: string;
  wide?: boolean;
  /** A link or button beside the title. */
  action?: ComponentChildren;
  children: ComponentChildren;
}

export function Card({ title, wide, action, children }: CardProps) {
  return (
    <section class={wide ? "card wide" : "card"}>
      {action && <div class="action">{action}</div>}
      <h2>{title}</h2>
      {children}
    </section>
  );
}

type Fact = [name: string, value: ComponentChildren];

/** Names with their values; those without a value are left out. In a list, a name can occur twice. */
export function Facts({ facts }: { facts: Record<string, ComponentChildren> | Fact[] }) {
  const all = Array.isArray(facts) ? facts : Object.entries(facts);
  return <dl>{all.map(([name, value]) => !!value && [<dt>{name}</dt>, <dd>{value}</dd>])}</dl>;
}

export function Problem({ text }: { text?: string }) {
  return text ? (
    <p class="problem" role="alert">
      <Prose text={text} />
    </p>
  ) : null;
}

/** A message whose commands stand between backticks. */
export function Prose({ text }: { text: string }) {
  return <>{text.split("`").map((part, index) => (index % 2 ? <code>{part}</code> : part))}</>;
}

/** A short table. */
interface TableProps {
  titles: string[];
  rows: ComponentChildren[][];
  /** What each row shows. With them a row keeps its open dialog and the focus while other rows come and go. */
  keys?: (string | number)[];
  empty?: string;
}

export function Table({ titles, rows, keys, empty = "None." }: TableProps) {
  if (!rows.length) return <p class="quiet">{empty}</p>;
  return (
    <div class="scroll" tabIndex={0} role="group" aria-label={titles.join(", ")}>
      <table>
        <thead>
          <tr>
            {titles.map((title) => (
              <th scope="col">{title}</th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((cells, index) => (
            <tr key={keys?.[index]}>
              {cells.map((cell, column) => (
                <td data-title={titles[column]}>{cell}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

export function ObjectLink({ to }: { to: { apiVersion?: string; kind: string; namespace?: string; name: string } }) {
  const resource = byKind(to.apiVersion ?? "v1", to.kind);
  const text = `${to.kind} ${to.name}`;
  return resource ? <a href={objectHref(resource.id, to)}>{text}</a> : <>{text}</>;
}

const lastSeen = (event: KubeObject): string => event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime ?? "";

/** The newest Events. */
export function Events({ events, count, all, withObject }: { events: KubeObject[]; count: number; all: string; withObject?: boolean }) {
  const newest = [...events].sort((a, b) => lastSeen(b).localeCompare(lastSeen(a))).slice(0, count);
  const rows = newest.map((event) => [
    age(lastSeen(event)),
    <Badge tone={event.type === "Warning" ? "warn" : ""}>{event.reason}</Badge>,
    ...(withObject ? [<ObjectLink to={event.involvedObject} />] : []),
    <span class="message">{event.message}</span>,
  ]);
  return (
    <>
      <Table titles={["Age", "Reason", ...(withObject ? ["Object"] : []), "Message"]} rows={rows} />
      <Cut shown={rows.length} total={events.length} all={all} />
    </>
  );
}

export const focusPage = () => document.querySelector("main")?.focus({ preventScroll: true });

export function Dialog({ title, onClose, children }: { title: string; onClose: () => void; children: ComponentChildren }) {
  const element = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const opener = document.activeElement as HTMLElement;
    element.current!.showModal();
    // The page is inert until the dialog has left it.
    return () => queueMicrotask(() => (opener.isConnected && opener !== document.body ? opener.focus() : focusPage()));
  }, []);
  return (
    <dialog ref={element} onClose={onClose} aria-labelledby={id}>
      <h2 id={id}>{title}</h2>
      {children}
    </dialog>
  );
}

/** A component whose code is loaded when it is first shown. */
export function lazy<Props extends object>(load: () => Promise<{ default: FunctionComponent<Props> }>): FunctionComponent<Props> {
  return (props) => {
    const [state, setState] = useState<{ default?: FunctionComponent<Props>; error?: string }>({});
    useEffect(() => {
      load().then(setState, () => setState({ error: "This part cannot be loaded. The cluster may have a new version: reload the page." }));
    }, []);
    return state.default ? <state.default {...props} /> : <Problem text={state.error} />;
  };
}

/** The value that lets style elements pass the content security policy. */
export const nonce = document.querySelector("script")!.nonce!;

/** Edits the parameter `q` of the page's address. */
export function Filter({ value, placeholder = "Filter" }: { value?: string; placeholder?: string }) {
  return (
    <input
      type="search"
      aria-label="Filter"
      placeholder={placeholder}
      value={value}
      onInput={(event) => navigate({ query: { q: event.currentTarget.value } }, true)}
    />
  );
}
