// Replaces a fragment of the page while preserving focus, expanded sections and scroll positions.
// An element with an ID and data-keep is filled by a script, and stays as it is.
const named = (element) =>
  [element.tagName, element.dataset.api, element.dataset.body, element.parentElement.dataset.key ?? element.ariaLabel ?? element.textContent].join("\n");

export function replaceFragment(part, html) {
  const open = new Set([...part.querySelectorAll("details[open]")].map((each) => each.dataset.key));
  const scrolled = [...part.querySelectorAll(".scroll")].map((each) => each.scrollLeft);
  const focused = part.contains(document.activeElement) && document.activeElement !== part ? named(document.activeElement) : "";
  const kept = part.querySelectorAll("[data-keep]");
  part.innerHTML = html;
  for (const each of kept) document.getElementById(each.id)?.replaceWith(each);
  for (const each of part.querySelectorAll("details")) each.open = open.has(each.dataset.key);
  for (const [at, each] of part.querySelectorAll(".scroll").entries()) each.scrollLeft = scrolled[at] ?? 0;
  if (focused) {
    const there = [...part.querySelectorAll("a, button, summary, [tabindex]")].find((each) => named(each) === focused);
    there?.focus({ preventScroll: true });
  }
}
