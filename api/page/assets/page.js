"use strict";

// Format a time in the visitor's time zone, as 2026-12-30 18:42.
function formatTime(date) {
  const two = (n) => String(n).padStart(2, "0");
  return `${date.getFullYear()}-${two(date.getMonth() + 1)}-${two(date.getDate())} ${two(date.getHours())}:${two(date.getMinutes())}`;
}

// Show times in the visitor's time zone. The server has written them in UTC, which remains as the tooltip.
function localize(root) {
  for (const time of root.querySelectorAll("time")) {
    time.title = time.textContent;
    time.textContent = formatTime(new Date(time.dateTime));
  }
}

// Keep a line from breaking inside a flag, because "--" at the end of a line reads as an argument of its own.
function keepFlags(code) {
  for (const text of [...code.childNodes].filter((node) => node instanceof Text)) {
    const parts = text.data.split(/(?<= )(--[a-z-]{1,20})/); // each second part is a flag
    text.replaceWith(...parts.map((part, i) => i % 2 ? Object.assign(document.createElement("span"), {className: "flag", textContent: part}) : part));
  }
}

// Add a Copy button to each command.
function copyable(root) {
  for (const line of root.querySelectorAll(".copy")) {
    keepFlags(line.querySelector("code"));
    const button = document.createElement("button");
    button.type = "button"; // does not submit a form
    button.textContent = "Copy";
    button.onclick = () => {
      getSelection().selectAllChildren(line.querySelector("code"));
      document.execCommand("copy"); // the Clipboard API requires HTTPS
      getSelection().removeAllRanges();
      button.textContent = "Copied";
      setTimeout(() => button.blur(), 2000); // the page does not refresh while the button has the focus
    };
    line.append(button);
  }
}

// Put the browser's address into the commands, because a load balancer may hide it from the server.
function address(root) {
  if (!/^[\w.:[\]-]+$/.test(location.hostname)) return; // it would need other quoting
  const port = location.protocol === "http:" && !location.port ? ":80" : "";
  for (const span of root.querySelectorAll("[data-origin]")) {
    span.textContent = location.hostname.startsWith("[") ? `'${location.origin}${port}'` : location.origin + port;
  }
}

// Give each cell the title of its column, which narrow windows show beside it.
function label(root) {
  for (const table of root.querySelectorAll("table")) {
    const titles = [...table.tHead.rows[0].cells].map((cell) => cell.textContent.trim());
    for (const cell of table.querySelectorAll("td")) {
      if (!cell.textContent.trim()) cell.classList.add("blank");
      else if (titles[cell.cellIndex]) cell.dataset.label = titles[cell.cellIndex];
    }
  }
}

// Add "Select all" to each list with checkboxes, and enable its buttons only while a row is selected.
function selectable(root) {
  for (const form of root.querySelectorAll("form.selection")) {
    const all = form.querySelector("[data-all]");
    if (!all) continue;
    const boxes = [...form.querySelectorAll("input[name=ID]")];
    const update = () => {
      const selected = boxes.filter((box) => box.checked).length;
      all.checked = selected > 0 && selected === boxes.length;
      all.indeterminate = selected > 0 && !all.checked;
      for (const button of form.querySelectorAll("button")) button.disabled = selected === 0;
    };
    form.onchange = (event) => {
      if (event.target === all) boxes.forEach((box) => box.checked = all.checked);
      update();
    };
    all.parentElement.hidden = false;
    update();
  }
}

function dress(root) {
  selectable(root);
  localize(root);
  address(root);
  copyable(root);
  label(root);
  drawTimeAxes(root);
}

// Replace old with now. Findings and branches of the lineage stay folded or unfolded, and keep the focus.
function swap(old, now) {
  const branches = new Map([...now.querySelectorAll("[data-fold]")].map((branch) => [branch.dataset.fold, branch]));
  for (const branch of old.querySelectorAll("[data-fold]")) {
    branches.get(branch.dataset.fold)?.toggleAttribute("open", branch.open);
  }
  if (now.innerHTML === old.innerHTML) return;
  const focused = branches.get(document.activeElement.closest("[data-fold]")?.dataset.fold);
  const scrolled = old.querySelector(".lineage")?.scrollLeft ?? 0;
  old.replaceWith(now);
  focused?.querySelector("summary").focus({preventScroll: true});
  now.querySelector(".lineage")?.scrollTo(scrolled, 0);
}

// Report whether a reload of root would disturb the visitor.
function inUse(root) {
  const selecting = !getSelection().isCollapsed || root.querySelector("input:checked") !== null;
  const focused = root.contains(document.activeElement) && !document.activeElement.matches("summary");
  return selecting || focused;
}

// Reload the element marked data-live.
async function refresh() {
  const old = document.querySelector("[data-live]");
  if (!old || document.hidden || inUse(old)) return;
  let late = true;
  try {
    const reply = await fetch(location.href, {redirect: old.hasAttribute("data-outage") ? "follow" : "error", signal: AbortSignal.timeout(10000)});
    const now = new DOMParser().parseFromString(await reply.text(), "text/html").querySelector("[data-live]");
    const outage = now?.hasAttribute("data-outage") ?? false; // the cluster has no leader
    if (reply.ok && old.hasAttribute("data-outage")) location.replace(location.href.split("#")[0]);
    late = !reply.ok && !outage;
    if (!late && now && !inUse(old)) {
      dress(now);
      swap(old, now);
    }
  } catch { /* late stays true */ }
  document.body.classList.toggle("late", late);
}

// Log in with the secret in the fragment of a login link, and remove it from the history.
function redeem() {
  const link = document.querySelector("input[name=link]");
  if (!link || !/^#[0-9a-f]{64}$/.test(location.hash)) return;
  link.value = location.hash.slice(1);
  history.replaceState(null, "", location.pathname + location.search);
  link.form.submit();
}

dress(document);
redeem();
addEventListener("hashchange", redeem);
addEventListener("pageshow", () => selectable(document)); // going back restores the checkboxes without an event

// Apply a filter as soon as it is chosen.
for (const filter of document.querySelectorAll(".search select")) filter.onchange = () => filter.form.submit();

// Put the caret after a proposed value such as "/team/", so that typing completes it.
const focused = document.querySelector("input[autofocus]");
focused?.setSelectionRange(focused.value.length, focused.value.length);

(async () => {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, 2000));
    await refresh();
  }
})();
