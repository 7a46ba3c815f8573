"use strict";

// Show times in the visitor's time zone.
function localize(root) {
  for (const time of root.querySelectorAll("time")) {
    time.textContent = new Date(time.dateTime).toLocaleString([], {dateStyle: "medium", timeStyle: "short"});
  }
}

// Add a Copy button to each command.
function copyable(root) {
  for (const line of root.querySelectorAll(".copy")) {
    const button = document.createElement("button");
    button.textContent = "Copy";
    button.onclick = () => {
      getSelection().selectAllChildren(line.querySelector("code"));
      document.execCommand("copy"); // the Clipboard API requires HTTPS
      getSelection().removeAllRanges();
      button.textContent = "Copied";
    };
    line.append(button);
  }
}

function dress(root) {
  localize(root);
  copyable(root);
}

// Reload the element marked data-live, unless the visitor has selected text or focused it.
async function refresh() {
  const old = document.querySelector("[data-live]");
  if (!old || document.hidden || !getSelection().isCollapsed || old.contains(document.activeElement)) return;
  let late = true;
  try {
    const reply = await fetch(location.href, {redirect: "error", signal: AbortSignal.timeout(10000)});
    const now = new DOMParser().parseFromString(await reply.text(), "text/html").querySelector("[data-live]");
    if (reply.ok && now) {
      late = false;
      dress(now);
      if (now.innerHTML !== old.innerHTML) old.replaceWith(now);
    }
  } catch { /* late stays true */ }
  document.body.classList.toggle("late", late);
}

dress(document);

// Put the caret after a proposed value such as "/team/", so that typing completes it.
const focused = document.querySelector("input[autofocus]");
focused?.setSelectionRange(focused.value.length, focused.value.length);

(async () => {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, 2000));
    await refresh();
  }
})();
