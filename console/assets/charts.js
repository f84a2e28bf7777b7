// Draws each element that has `data-chart`; see src/pages/overview/charts.rs.

(() => {
  "use strict";

  const HEIGHT = 168;
  const FONT = `11px ${getComputedStyle(document.body).fontFamily}`;
  const DAY_SECONDS = 86_400;

  // Lines differ in their pattern too, for readers who cannot tell the colors apart.
  const DASHES = [[], [], [6, 3], [2, 3], [8, 3, 2, 3]];

  const digits = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 }).format;

  function scaled(value, factor, units) {
    const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / Math.log2(factor)), units.length - 1);
    return `${digits(value / factor ** power)}${units[power]}`;
  }

  // How a unit is written, the lowest top of its axis, and the distances between its ticks.
  const UNITS = {
    requests: { format: (value) => scaled(value, 1000, ["/s", "k/s", "M/s"]), top: 0.001 },
    micros: { format: (value) => (value ? scaled(value, 1000, [" µs", " ms", " s"]) : "0"), top: 1000 },
    bytes: {
      format: (value) => scaled(value, 1024, [" B/s", " KiB/s", " MiB/s", " GiB/s"]),
      top: 4,
      incrs: Array.from({ length: 48 }, (_, power) => 2 ** power),
    },
  };

  // A canvas cannot resolve `var()` or `light-dark()`.
  function resolve(container, variable) {
    container.style.color = `var(${variable})`;
    const { color } = getComputedStyle(container);
    container.style.color = "";
    return color;
  }

  function timeFormat(options) {
    const { format } = new Intl.DateTimeFormat(undefined, options);
    return (seconds) => format(1000 * seconds);
  }

  const formatClock = timeFormat({ hour: "2-digit", minute: "2-digit", hourCycle: "h23" });
  const formatDay = timeFormat({ month: "short", day: "numeric" });
  const formatMoment = timeFormat({ month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });

  // A value between two gaps has no line, so it gets a dot.
  function isolatedPoints(plot, line) {
    const values = plot.data[line];
    return [...values.keys()].filter((at) => values[at] !== null && (values[at - 1] ?? values[at + 1] ?? null) === null);
  }

  function create(container, { unit, lines }, data) {
    const { format, top, incrs } = UNITS[unit];
    const color = (variable) => () => resolve(container, variable);
    const axis = { font: FONT, stroke: color("--muted"), ticks: { show: false }, grid: { show: false } };
    const series = lines.map((line, index) => ({
      label: line.label,
      stroke: color(line.color),
      fill: () => resolve(container, line.color).replace(")", ", 0.07)"),
      width: 1.5,
      dash: DASHES[index],
      points: { show: false, filter: isolatedPoints, size: 5, fill: color(line.color) },
      value: (_, value) => (value === null ? "" : format(value)),
    }));
    const options = {
      width: container.clientWidth,
      height: HEIGHT,
      padding: [8, 16, 0, 0],
      cursor: { y: false, drag: { x: false }, sync: { key: "traffic" }, points: { fill: (_, at) => `var(${lines[at - 1].color})` } },
      legend: {
        markers: { stroke: (_, at) => at && `var(${lines[at - 1].color})`, dash: (_, at) => ["dashed", "dotted", "dashed"][at - 3] ?? "solid" },
      },
      scales: { y: { range: (_plot, _min, max) => [0, max ? Math.max(1.1 * max, top) : 1000 * top] } },
      axes: [
        { ...axis, size: 24, space: 72, values: (_, times, _axis, _space, step) => times.map(step < DAY_SECONDS ? formatClock : formatDay) },
        { ...axis, size: 68, space: 32, incrs, grid: { stroke: color("--line"), width: 1 }, values: (_, values) => values.map(format) },
      ],
      series: [{ value: (_, time) => (time === null ? "" : formatMoment(time)) }, ...series],
    };
    return new uPlot(options, data, container);
  }

  const plots = new Map();

  const resizing = new ResizeObserver((entries) => {
    for (const { target } of entries) plots.get(target)?.setSize({ width: target.clientWidth, height: HEIGHT });
  });

  function draw() {
    for (const [container, plot] of plots) {
      if (container.isConnected) continue;
      resizing.unobserve(container);
      plots.delete(container);
      plot.destroy();
    }
    for (const container of document.querySelectorAll("[data-chart]")) {
      const chart = JSON.parse(container.dataset.chart);
      const values = chart.lines.map((line) => line.values);
      const data = [values[0].map((_, index) => chart.start + index * chart.step), ...values];
      if (plots.has(container)) {
        plots.get(container).setData(data);
      } else {
        plots.set(container, create(container, chart, data));
        resizing.observe(container);
      }
    }
  }

  document.addEventListener("cairn:refresh", draw);
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
  draw();
})();
