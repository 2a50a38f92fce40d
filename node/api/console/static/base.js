// Adds and removes the path below which a proxy publishes the console.
const base = new URL("..", import.meta.url).pathname.slice(0, -1);

/** Returns the browser's URL for a console path such as "/buckets". `call` applies it itself. */
export const consoleUrl = (path) => base + path;

/** Returns the console path of this page, with its query. */
export const currentPath = () => (location.pathname.startsWith(`${base}/`) ? location.pathname.slice(base.length) : location.pathname) + location.search;
