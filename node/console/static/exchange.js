// New content for a part of a page. Who reads it keeps the focus, what is open, and where it was scrolled to.
const named = (element) =>
  [element.tagName, element.dataset.api, element.dataset.body, element.parentElement.dataset.key ?? element.ariaLabel ?? element.textContent].join("\n");

export function exchange(part, html) {
  const open = new Set([...part.querySelectorAll("details[open]")].map((each) => each.dataset.key));
  const scrolled = [...part.querySelectorAll(".scroll")].map((each) => each.scrollLeft);
  const focused = part.contains(document.activeElement) && document.activeElement !== part ? named(document.activeElement) : "";
  part.innerHTML = html;
  for (const each of part.querySelectorAll("details")) each.open = open.has(each.dataset.key);
  for (const [at, each] of part.querySelectorAll(".scroll").entries()) each.scrollLeft = scrolled[at] ?? 0;
  if (focused) {
    const there = [...part.querySelectorAll("a, button, summary, [tabindex]")].find((each) => named(each) === focused);
    there?.focus({ preventScroll: true });
  }
}
