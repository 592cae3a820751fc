import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";

const HEIGHT_PX = 130;
/** The shortest time axis, for nodes that have just started. */
const SECONDS_MIN = 300;

/** A value over the last hour. Points are pairs of an age in seconds and a value. */
export function Chart({ title, unit, points, capacity }: { title: string; unit: string; points: [number, number][]; capacity: number }) {
  const element = useRef<HTMLDivElement>(null);
  const text = `${points.at(-1)?.[1].toFixed(1) ?? "…"}${capacity ? ` of ${+capacity.toFixed(1)}` : ""} ${unit}`;
  useEffect(() => {
    const now = Date.now() / 1000;
    // These colours serve both themes, as a canvas does not follow the style sheet.
    const axis = { stroke: "#7d8896", grid: { stroke: "#7d889622", width: 1 }, ticks: { show: false } };
    const plot = new uPlot(
      {
        width: element.current!.clientWidth,
        height: HEIGHT_PX,
        legend: { show: false },
        cursor: { show: false },
        scales: {
          x: { range: [now - Math.max(SECONDS_MIN, points[0]?.[0] ?? 0), now] },
          y: { range: (_, __, max) => [0, Math.max(capacity, max)] },
        },
        axes: [
          {
            ...axis,
            size: 26,
            space: 70,
            incrs: [60, 120, 300, 600, 1800],
            values: (_, times) => times.map((t) => new Date(t * 1000).toTimeString().slice(0, 5)),
          },
          { ...axis, size: 40, space: 24 },
        ],
        series: [{}, { stroke: "#2b8fd0", fill: "#2b8fd033", width: 2, points: { show: points.length < 2 } }],
      },
      [points.map(([age]) => now - age), points.map(([, value]) => value)],
      element.current!,
    );
    const observer = new ResizeObserver(([{ contentRect }]) => plot.setSize({ width: contentRect.width, height: HEIGHT_PX }));
    observer.observe(element.current!);
    return () => {
      observer.disconnect();
      plot.destroy();
    };
  }, [String(points), capacity]);
  return (
    <section class="card">
      <h2>
        {title} <span class="quiet">{text}</span>
      </h2>
      <div class="chart" ref={element} role="img" aria-label={`${title} over the last hour, now ${text}`} />
    </section>
  );
}
