// The cells of the API server's tables.

import type { KubeObject } from "./api";
import type { Column } from "./live";
import { duration, now, State, toneOf, type Tone } from "./parts";
import { quantity } from "./usage";

const SECONDS: Record<string, number> = { y: 31536000, d: 86400, h: 3600, m: 60, s: 1 };
const DURATION = /\b(\d+[ydhms])+\b/;
const QUANTITY = /^[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+|[numkMGTPE]|[KMGTPE]i)?$/;

const millisecondsOf = (text: string) =>
  1000 * (text.match(/\d+\D/g) ?? []).reduce((sum, part) => sum + parseInt(part) * SECONDS[part.at(-1)!], 0);

/** For a column of numbers, quantities or durations, the function that gives the size of a text in it. Empty cells are the smallest. */
export function sizeIn(name: string, texts: string[]): ((text: string) => number) | undefined {
  const isEmpty = (text: string) => /^(<\w+>|N\/A)?$/.test(text);
  const [pattern, size] = name === "Duration" ? [DURATION, millisecondsOf] : [QUANTITY, quantity];
  if (texts.every((text) => isEmpty(text) || pattern.test(text))) return (text) => (isEmpty(text) ? -Number.MAX_VALUE : size(text));
}

const cellOf = (row: KubeObject, columns: Column[], name: string) => row.cells[columns.findIndex((column) => column.name === name)];

/** For a cell that counts the time since a moment, that moment in milliseconds. The server sends it only when its row changes. */
export function cellTime(row: KubeObject, columns: Column[], index: number): number | undefined {
  const { name, type } = columns[index];
  if (name === "Age" && row.metadata.creationTimestamp) return Date.parse(row.metadata.creationTimestamp);
  const isAge = type === "date" || /^(Last Seen|First Seen|Last Schedule|Restarts)$/.test(name);
  const isRunning = name === "Duration" && cellOf(row, columns, "Status") === "Running";
  const elapsed = (isAge || isRunning) && String(row.cells[index]).match(DURATION)?.[0];
  return elapsed ? row.receivedAt - millisecondsOf(elapsed) : undefined;
}

/** Whether a row has all the replicas or containers that it should have. */
export function readiness(row: KubeObject, columns: Column[]): Tone {
  const cell = (name: string) => cellOf(row, columns, name);
  const [ready, wanted = Number(cell("Desired"))] = String(cell("Ready")).split("/").map(Number);
  if (!wanted || Number.isNaN(ready) || cell("Status") === "Completed") return "";
  return ready >= wanted ? "good" : ready ? "warn" : "bad";
}

/** Only these cells are drawn again as time passes. */
function Elapsed({ text, since }: { text: string; since: number }) {
  const elapsed = duration(Math.max(now.value, Date.now()) - since);
  return <>{DURATION.test(text) ? text.replace(DURATION, elapsed) : elapsed}</>;
}

export function Cell({ row, columns, index }: { row: KubeObject; columns: Column[]; index: number }) {
  const { name } = columns[index];
  const text = String(row.cells[index] ?? "");
  const since = cellTime(row, columns, index);
  if (since !== undefined) return <Elapsed text={text} since={since} />;
  const isUnready = text === "Running" && /warn|bad/.test(readiness(row, columns));
  const wordTone = /^(Status|Ready|Type|State|Healthy)$/.test(name) ? toneOf(text) : "";
  const tone = isUnready ? "warn" : (name === "Ready" && readiness(row, columns)) || wordTone;
  return tone ? <State tone={tone}>{text}</State> : <>{text}</>;
}
