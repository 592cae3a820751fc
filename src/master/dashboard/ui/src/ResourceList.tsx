// The objects of any kind, with the columns that the API server gives it. Only the rows in view
// are in the document.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import type { KubeObject } from "./api";
import { useList } from "./live";
import { age, Badge, Problem, toneOf } from "./parts";
import { apiPath, objectHref, type Resource } from "./resources";
import { route, namespace, navigate } from "./router";

/** The height of a row in style.css. */
const ROW_PX = 36;
const SPARE_ROWS = 10;
const collator = new Intl.Collator(undefined, { numeric: true });

interface Field {
  name: string;
  text: (row: KubeObject) => string;
}

export function ResourceList({ resource }: { resource: Resource }) {
  const { q = "", sort = "" } = route.value.query;
  const isSelector = /^[\w./-]+!?=[\w.-]+(,[\w./-]+!?=[\w.-]+)*$/.test(q);
  const { items, columns, isLoaded, error } = useList(apiPath(resource, namespace()), { labelSelector: isSelector ? q : "" }, true);
  const fields = useMemo(() => {
    const isShown = ({ name, priority }: { name: string; priority: number }) => !priority || (resource.id === "pods" && name === "Node");
    const all: Field[] = columns.flatMap((column, index) =>
      isShown(column) ? [{ name: column.name, text: (row: KubeObject) => String(row.cells[index] ?? "") }] : [],
    );
    // The cells of the server are as old as the last change.
    for (const field of all.filter((f) => f.name === "Age")) field.text = (row) => row.metadata.creationTimestamp ?? "";
    if (all.length && resource.kind !== "Event" && !all.some((f) => f.name === "Name"))
      all.push({ name: "Name", text: (row) => row.metadata.name });
    if (resource.namespaced && !namespace())
      all.splice(matchMedia("(max-width: 800px)").matches ? all.length : 1, 0, {
        name: "Namespace",
        text: (row) => row.metadata.namespace!,
      });
    return all;
  }, [columns]);
  const rows = useMemo(() => {
    const words = isSelector ? [] : q.toLowerCase().split(" ").filter(Boolean);
    const matches = (row: KubeObject) =>
      words.every((word) => fields.some((f) => f.name !== "Age" && f.text(row).toLowerCase().includes(word)));
    const by = fields.find((f) => f.name === sort.replace(/^-/, ""));
    const sign = sort.startsWith("-") === (by?.name === "Age") ? 1 : -1;
    const found = items.filter(matches);
    if (!by && resource.kind === "Event")
      return found.sort((a, b) => Number(b.metadata.resourceVersion) - Number(a.metadata.resourceVersion));
    return by ? found.sort((a, b) => sign * collator.compare(by.text(a), by.text(b))) : found;
  }, [items, fields, q, sort]);
  // Widths that followed the rows in view would jump while scrolling.
  const widths = useMemo(
    () =>
      fields.map((f) =>
        f.name === "Age"
          ? 8
          : Math.min(
              f.name === "Message" ? 120 : Math.min(40, innerWidth / 18),
              items.reduce((most, row) => Math.max(most, f.text(row).length), f.name.length) + 6,
            ),
      ),
    [items, fields],
  );

  const scroller = useRef<HTMLDivElement>(null);
  const [top, setTop] = useState(0);
  useEffect(() => scroller.current?.scrollTo({ top: 0 }), [q, sort]);
  const first = Math.max(0, Math.min(top, rows.length) - SPARE_ROWS);
  const shown = rows.slice(first, top + Math.ceil(screen.height / ROW_PX) + SPARE_ROWS);
  const spacer = (count: number) => count > 0 && <tr aria-hidden="true" style={{ height: `${count * ROW_PX}px` }} />;
  const cell = (row: KubeObject, { name, text }: Field) => {
    if (name === (resource.kind === "Event" ? "Reason" : "Name")) return <a href={objectHref(resource.id, row.metadata)}>{text(row)}</a>;
    if (name === "Age") return age(text(row));
    return /^(Status|Ready|Type)$/.test(name) && toneOf(text(row)) ? <Badge tone={toneOf(text(row))}>{text(row)}</Badge> : text(row);
  };
  return (
    <>
      <div class="title">
        <h1>{resource.kind}</h1>
        <span class="quiet" role="status">
          {isLoaded && !error && (rows.length === items.length ? rows.length : `${rows.length} of ${items.length}`)}
        </span>
        <input
          type="search"
          aria-label="Filter"
          placeholder="Filter by text or app=web"
          value={q}
          onInput={(event) => navigate({ query: { q: event.currentTarget.value } }, true)}
        />
      </div>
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
              {fields.map(({ name }, index) => (
                <th
                  scope="col"
                  style={{ width: `${widths[index]}ch` }}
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
                {fields.map((field) => (
                  <td title={field.text(row)}>{cell(row, field)}</td>
                ))}
              </tr>
            ))}
            {spacer(rows.length - first - shown.length)}
          </tbody>
        </table>
      </div>
      {isLoaded && !error && !rows.length && <p class="quiet">There are none.</p>}
    </>
  );
}
