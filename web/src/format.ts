/** Stands for a figure that is not known. */
export const none = "–";

/** The page is English, and Intl takes tens of milliseconds to load. */
export const count = (n: number) => String(Math.round(n)).replace(/\B(?=(\d{3})+$)/g, ",");

export const plural = (n: number, word: string) => `${count(n)} ${word}${n === 1 ? "" : "s"}`;

const rounded = (n: number) => (n >= 100 ? count(n) : String(Number(n.toPrecision(n >= 1 ? 3 : 2))));

export const rate = (perSecond: number) => (perSecond >= 10_000 ? `${rounded(perSecond / 1000)}k` : rounded(perSecond));

export const latency = (ms: number) => (ms >= 1000 ? `${rounded(ms / 1000)} s` : `${rounded(ms)} ms`);

export const percent = (share: number) => `${rounded(100 * share)}%`;

export function duration(ms: number): string {
  const seconds = Math.floor(Math.abs(ms) / 1000);
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 2 * 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 2 * 86_400) return `${Math.floor(seconds / 3600)} h`;
  return plural(Math.floor(seconds / 86_400), "day");
}

const padded = (...parts: number[]) => parts.map((n) => String(n).padStart(2, "0"));

export const clock = (at: Date) => padded(at.getHours(), at.getMinutes(), at.getSeconds()).join(":");

export const day = (at: Date) => padded(at.getFullYear(), at.getMonth() + 1, at.getDate()).join("-");

export function bytes(n: number): string {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(1, n)) / 3));
  return `${rounded(n / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

export const fullName = ({ namespace, name }: { namespace: string; name: string }) => (namespace ? `${namespace}/${name}` : name);

export const utcDay = (time: string) => `${new Date(time).toISOString().slice(0, 10)} UTC`;
