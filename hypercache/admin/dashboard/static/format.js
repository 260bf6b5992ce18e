// Formats numbers and times. A missing value becomes a dash.

const orDash = (format) => (value) => (value == null || Number.isNaN(value) ? "–" : format(value));
const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });
const brief = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });

export const count = orDash(whole.format);
export const compact = orDash(brief.format);
export const rate = orDash((value) => (value < 10 ? value.toFixed(1) : whole.format(value)));
export const percent = orDash((share) => `${short.format(100 * share)}%`);
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

export const bytes = orDash((value) => {
  const power = Math.max(0, Math.min(4, Math.floor(Math.log2(value * 1.024) / 10)));
  return `${short.format(value / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
});

export const latency = orDash((ms) => {
  if (ms >= 1000) return `${short.format(ms / 1000)} s`;
  return ms >= 1 || ms === 0 ? `${short.format(ms)} ms` : `${short.format(ms * 1000)} µs`;
});

export const duration = orDash((seconds) => {
  const units = [["d", 86400], ["h", 3600], ["min", 60], ["s", 1]];
  const first = units.findIndex(([, size]) => seconds >= size);
  if (first < 0) return seconds ? latency(seconds * 1000) : "0 s";
  const [[name, size], next] = units.slice(first);
  const rest = next ? Math.floor((seconds % size) / next[1]) : 0;
  return `${Math.floor(seconds / size)} ${name}${rest ? ` ${rest} ${next[0]}` : ""}`;
});

export const time = (ms) => new Date(ms).toLocaleTimeString("en-GB");
export const dateTime = (ms) => `${new Date(ms).toLocaleDateString("sv-SE")} ${time(ms)}`;
