// Formats sizes, counts, durations and times for display.

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

export function bytes(size) {
  const step = size ? Math.min(Math.floor(Math.log2(size) / 10), UNITS.length - 1) : 0;
  const value = size / 1024 ** step;
  return `${step && value < 100 ? value.toFixed(1) : Math.round(value)} ${UNITS[step]}`;
}

export const count = (number) => number.toLocaleString("en");

/** plural(2, "rule") is "2 rules". */
export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/** "12 s", "4 min", "3 h", "12 days" */
export function duration(seconds) {
  if (seconds < 90) return `${Math.max(0, Math.round(seconds))} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  if (seconds < 129_600) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86_400)} days`;
}

const shown = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });
export const local = (seconds) => shown.format(new Date(seconds * 1000));

/** Returns a <time> element for a Unix time, with the exact time as its tooltip. */
export function when(seconds) {
  const element = document.createElement("time");
  element.dateTime = element.title = new Date(seconds * 1000).toISOString();
  element.textContent = local(seconds);
  return element;
}

/** Converts the UTC times that the server rendered to the user's time zone. */
export function localise(root) {
  for (const element of root.querySelectorAll("time[datetime]:not([title])")) {
    element.title = element.dateTime;
    element.textContent = local(Date.parse(element.dateTime) / 1000);
  }
}
