// Numbers and times as text. A value that is not known is a dash.

const known = (format) => (value, ...more) => (value == null ? "–" : format(value, ...more));

export const number = known((value) => Math.round(value).toLocaleString("en-US"));
export const percent = known((share) => `${(100 * share).toFixed(share > 0 && share < 0.1 ? 1 : 0)} %`);
export const counted = (count, thing) => `${number(count)} ${thing}${count === 1 ? "" : "s"}`;

/** `count` things with an owner, of which some are partitions of entities. */
export function placed(count, partitions) {
  const singletons = (count > partitions || !partitions) && counted(count - partitions, "singleton");
  return [singletons, partitions && `${counted(partitions, "partition")} of entities`].filter(Boolean).join(" and ");
}

export const bytes = known((size) => {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(size, 1)) / 10));
  const scaled = size / 1024 ** power;
  return `${scaled.toFixed(power && scaled < 10 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
});

export const seconds = known((s) => {
  if (Math.abs(s) >= 1) return `${s.toFixed(1)} s`;
  return `${Number((s * 1000).toFixed(Math.abs(s) < 0.01 ? 1 : 0))} ms`;
});

export const age = known((s) => {
  const [unit, length] = [["d", 86400], ["h", 3600], ["min", 60]].find(([, length]) => s >= 2 * length) ?? ["s", 1];
  return `${Math.max(0, Math.floor(s / length))} ${unit}`;
});

export const time = known((at, now = at) => {
  const date = new Date(at * 1000);
  const day = Math.abs(now - at) > 12 * 3600 ? `${date.toLocaleDateString("en-US", { month: "short", day: "2-digit" })} ` : "";
  return day + date.toLocaleTimeString("en-GB");
});
