// The objects of any kind, with the columns that the API server gives it. Only the rows in view
// are in the document.

import type { ComponentChildren } from "preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { Actions, hasActions } from "./Actions";
import type { KubeObject } from "./api";
import { Cell, cellTime, sizeIn } from "./cells";
import { useList } from "./live";
import { qualifiedName } from "./objects";
import { Badge, Filter, Problem } from "./parts";
import { apiPath, may, objectHref, type Resource } from "./resources";
import { href, route, namespace, navigate } from "./router";
import { isSelector } from "./selectors";
import { isStale } from "./session";
import { amountText, boundsText, MEASURES, Meter, podAmount, podBounds, quantity, useUsage } from "./usage";

/** The height of a row in style.css. */
const ROW_PX = 36;
/** The average width of a letter, in widths of a digit. */
const LETTER_CH = 0.9;
const SPARE_ROWS = 10;
/** Up to this length a list also reads whole objects, to show their usage against their limits. */
const BOUNDED_ROWS_MAX = 1000;
const NARROW = "(max-width: 800px)";
/** On a narrow screen these columns come first, with these shares of its width in percent. */
const NARROW_COLUMNS: Record<string, Record<string, number>> = { pods: { Name: 38, Status: 46 }, events: { Reason: 28, Message: 66 } };
const collator = new Intl.Collator(undefined, { numeric: true });

interface Field {
  name: string;
  text: (row: KubeObject) => string;
  /** For a field that is sorted as a number. The filter ignores it. */
  rank?: (row: KubeObject) => number;
  /** In characters; otherwise it follows the longest text. */
  width?: number;
  show?: (row: KubeObject) => ComponentChildren;
}

/** The columns CPU and Memory of pods and nodes. */
function useUsageFields(resource: Resource, selectors: { labelSelector: string; fieldSelector: string }, rowCount: number): Field[] {
  const { labelSelector } = selectors;
  const of = resource.id === "pods" || resource.id === "nodes" ? resource.id : null;
  const { usage, problem } = useUsage(of, resource.namespaced ? namespace() : "", { labelSelector });
  const hasBounds = of && rowCount > 0 && rowCount <= BOUNDED_ROWS_MAX;
  const { items } = useList(hasBounds ? apiPath(resource, namespace()) : null, selectors);
  return useMemo(() => {
    const objects = new Map(items.map((object) => [object.metadata.uid, object]));
    return (of && !problem ? MEASURES : []).map(([measure, name]) => {
      const used = (row: KubeObject) => usage.get(qualifiedName(row))?.[measure];
      const bounds = (row: KubeObject) => {
        const object = objects.get(row.metadata.uid);
        return (
          object && (of === "pods" ? podBounds(object, measure) : { request: 0, limit: quantity(object.status?.allocatable?.[measure]) })
        );
      };
      const text = (row: KubeObject) => {
        const found = bounds(row);
        return !found ? "" : of === "pods" ? boundsText(measure, found) : `${amountText(measure, found.limit)} allocatable`;
      };
      return {
        name,
        text,
        width: of === "nodes" ? 22 : (measure === "cpu" ? 8 : 11) + (items.some((pod) => podAmount(pod, "requests", measure)) ? 9 : 0),
        rank: (row) => used(row) ?? -1,
        show: (row) => <Meter measure={measure} used={used(row)} {...bounds(row)} />,
      };
    });
  }, [usage, problem, items]);
}

export function ResourceList({ resource }: { resource: Resource }) {
  // Links select by `labels` and `fields`, which are exact, and the user narrows that by `q`.
  const { q = "", sort = "", labels = "", fields: fieldSelector = "" } = route.value.query;
  const labelSelector = [labels, isSelector(q) && q].filter(Boolean).join(",");
  const { items, columns, isLoaded, error } = useList(apiPath(resource, namespace()), { labelSelector, fieldSelector }, true);
  const usageFields = useUsageFields(resource, { labelSelector, fieldSelector }, items.length);
  const isNarrow = matchMedia(NARROW).matches;
  const leading = (isNarrow && NARROW_COLUMNS[resource.id]) || {};
  const fields = useMemo(() => {
    const isShown = ({ name, priority }: { name: string; priority: number }) => !priority || (resource.id === "pods" && name === "Node");
    const all = columns.flatMap(({ name, type }, index): Field[] => {
      const text = (row: KubeObject) => String(row.cells[index] ?? "");
      const show = (row: KubeObject) => <Cell row={row} columns={columns} index={index} />;
      const isAge = type === "date" || /^(Age|Last Seen|Last Schedule)$/.test(name);
      const rank = (row: KubeObject) => -(cellTime(row, columns, index) ?? 0);
      if (!isShown(columns[index])) return [];
      return [isAge ? { name, text: () => "", show, rank, width: Math.max(7, name.length + 2) } : { name, text, show }];
    });
    if (all.length && resource.kind !== "Event" && !all.some((f) => f.name === "Name"))
      all.push({ name: "Name", text: (row) => row.metadata.name });
    if (all.length) all.splice(all.findIndex((f) => f.name === "Age") + 1, 0, ...usageFields);
    if (resource.namespaced && !namespace())
      all.splice(isNarrow ? all.length : 1, 0, {
        name: "Namespace",
        text: (row) => row.metadata.namespace!,
      });
    return all.sort((a, b) => Number(b.name in leading) - Number(a.name in leading));
  }, [columns, usageFields, isNarrow]);
  const rows = useMemo(() => {
    const words = isSelector(q) ? [] : q.toLowerCase().split(" ").filter(Boolean);
    const matches = (row: KubeObject) => words.every((word) => fields.some((f) => !f.rank && f.text(row).toLowerCase().includes(word)));
    const by = fields.find((f) => f.name === sort.replace(/^-/, ""));
    const sign = sort.startsWith("-") ? -1 : 1;
    const found = items.filter(matches);
    if (!by && resource.kind === "Event")
      return found.sort((a, b) => Number(b.metadata.resourceVersion) - Number(a.metadata.resourceVersion));
    if (!by) return found;
    const size = sizeIn(by.name, found.map(by.text));
    const rank = by.rank ?? (size && ((row: KubeObject) => size(by.text(row))));
    return found.sort((a, b) => sign * (rank ? rank(a) - rank(b) : collator.compare(by.text(a), by.text(b))));
  }, [items, fields, q, sort]);
  // Widths that followed the rows in view would jump while scrolling.
  const widths = useMemo(
    () =>
      fields.map(
        (f) =>
          f.width ??
          Math.min(
            f.name === "Message" ? 120 : Math.min(f.name === "Object" ? 28 : 40, innerWidth / 18),
            LETTER_CH * items.reduce((most, row) => Math.max(most, f.text(row).length), f.name.length - 1) + (isStale.value ? 8 : 4),
          ),
      ),
    [items, fields, isStale.value],
  );

  const scroller = useRef<HTMLDivElement>(null);
  const [top, setTop] = useState(0);
  useEffect(() => scroller.current?.scrollTo({ top: 0 }), [q, sort]);
  const first = Math.max(0, Math.min(top, rows.length) - SPARE_ROWS);
  const shown = rows.slice(first, top + Math.ceil(screen.height / ROW_PX) + SPARE_ROWS);
  const spacer = (count: number) => count > 0 && <tr aria-hidden="true" style={{ height: `${count * ROW_PX}px` }} />;
  const link = (row: KubeObject, text: string) => [
    row.metadata.deletionTimestamp && !row.cells.includes("Terminating") && [<Badge tone="warn">Deleting</Badge>, " "],
    <a href={objectHref(resource.id, row.metadata)}>{text}</a>,
  ];
  const cell = (row: KubeObject, { name, text, show = text }: Field) =>
    name === (resource.kind === "Event" ? "Reason" : "Name") ? (
      link(row, text(row))
    ) : name === "Message" ? (
      <div>{text(row)}</div>
    ) : (
      show(row)
    );

  // A row that the filter hides keeps its tick, and no action reaches it.
  const [checked, setChecked] = useState(new Set<string>());
  useEffect(() => setChecked(new Set()), [namespace(), labels, fieldSelector]);
  const checkedOf = (all: KubeObject[]) => (checked.size ? all.filter((row) => checked.has(row.metadata.uid)) : []);
  const selected = checkedOf(rows);
  const hiddenCount = (isSelector(q) ? checked.size : checkedOf(items).length) - selected.length;
  const isSelectable = resource.kind !== "Event" && hasActions(resource);
  const check = (changed: KubeObject[], isChecked: boolean) => {
    const next = new Set(checked);
    for (const { metadata } of changed) next[isChecked ? "add" : "delete"](metadata.uid);
    setChecked(next);
  };
  const scope = resource.namespaced && namespace() ? ` in the namespace ${namespace()}` : "";
  const offersJoin = ["nodes", "machines.kontiki.dev"].includes(resource.id) && may("administer", "clusterconfigs.kontiki.dev");
  return (
    <>
      <div class="title">
        <h1>{resource.kind}</h1>
        <span class="quiet" role="status">
          {isLoaded && !error && (rows.length === items.length ? rows.length : `${rows.length} of ${items.length}`)}
          {selected.length > 0 && ` · ${selected.length} selected`}
          {hiddenCount > 0 && ` · the filter hides ${hiddenCount} more, which actions leave out`}
        </span>
        <Actions resource={resource} objects={selected} onDone={() => check(selected, false)} />
        {offersJoin && (
          <a class="button" href={href({ path: ["add-machine"] })}>
            Add a machine
          </a>
        )}
        <Filter value={q} placeholder="Filter by text or app=web" />
      </div>
      {(labels || fieldSelector) && (
        <p class="selection">
          Only those with <code>{[labels, fieldSelector].filter(Boolean).join(",")}</code>.{" "}
          <a href={href({ query: { labels: "", fields: "" } })}>Show all</a>
        </p>
      )}
      <Problem text={error} />
      <div
        class="list card"
        ref={scroller}
        hidden={!rows.length}
        tabIndex={0}
        role="group"
        aria-label={resource.plural}
        onScroll={(event) => setTop(Math.floor(event.currentTarget.scrollTop / ROW_PX))}
      >
        <table aria-rowcount={rows.length + 1}>
          <thead>
            <tr>
              {isSelectable && (
                <td class="select">
                  <input
                    type="checkbox"
                    aria-label="Select all"
                    checked={selected.length > 0 && selected.length === rows.length}
                    indeterminate={selected.length > 0 && selected.length < rows.length}
                    onChange={() => check(rows, !selected.length)}
                  />
                </td>
              )}
              {fields.map(({ name }, index) => (
                <th
                  scope="col"
                  style={{ width: name in leading ? `${leading[name]}vw` : `${widths[index]}ch` }}
                  aria-sort={sort === name ? "ascending" : sort === `-${name}` ? "descending" : undefined}
                >
                  <button onClick={() => navigate({ query: { sort: sort === name ? `-${name}` : name } }, true)}>{name}</button>
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {spacer(first)}
            {shown.map((row, index) => (
              <tr key={row.metadata.uid} aria-rowindex={first + index + 2}>
                {isSelectable && (
                  <td class="select">
                    <input
                      type="checkbox"
                      aria-label={`Select ${row.metadata.name}`}
                      checked={checked.has(row.metadata.uid)}
                      onChange={(event) => check([row], event.currentTarget.checked)}
                    />
                  </td>
                )}
                {fields.map((field) => (
                  <td title={field.text(row)}>{cell(row, field)}</td>
                ))}
              </tr>
            ))}
            {spacer(rows.length - first - shown.length)}
          </tbody>
        </table>
      </div>
      {isLoaded && !error && !rows.length && <p class="quiet">{q ? `None${scope} matches the filter.` : `There are none${scope}.`}</p>}
    </>
  );
}
