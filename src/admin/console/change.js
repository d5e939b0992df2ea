// Changes: what one does is asked first and shown, and only a second click carries it out.

import { Problem, ask } from "./api.js";
import { h, problem, prose, toast } from "./page.js";

/** Opens a dialog; `build(close)` makes its form. Resolves with what `close` is given. */
export function dialog(build) {
  return new Promise((resolve) => {
    const box = h("dialog", { "aria-labelledby": "dialog-title" });
    let result;
    box.append(build((value) => {
      result = value;
      box.close();
    }));
    box.onclose = () => {
      box.remove();
      resolve(result);
    };
    document.body.append(box);
    box.showModal();
  });
}

/** While the effect of a change is asked for, a second click does nothing. */
let asks = false;
/** The buttons work again after this long, whatever the node does. */
const PLAN_MS = 15_000;

/** Throws if `part` of the object at `path` is no longer that of `shown`. */
async function checkUnchanged({ shown, path, part }, signal) {
  const current = await (await ask("GET", path, { signal })).json();
  if (JSON.stringify(part(current)) === JSON.stringify(part(shown))) return;
  throw new Problem(412, { detail: "Nothing was changed: another change came after this page showed the old state", next: "cancel, look at the new state, and decide again" });
}

/**
 * Asks for a change: `title` as a question, `button` as the verb, `name` to be typed where something is lost permanently. `back` are the
 * words for "no" where the caller then asks again.
 * `basis` is the shown state that the change replaces; see `checkUnchanged`. Resolves with `true` once it is done.
 */
export async function change({ title, button, method = "POST", path, query = {}, headers, body, basis, name, back, done }) {
  const send = async (options) => {
    if (basis) await checkUnchanged(basis, options?.signal);
    return (await ask(method, path, { query, headers, body, ...options })).json();
  };
  if (asks) return false;
  asks = true;
  let plan;
  let refused;
  try {
    plan = await send({ query: { ...query, dry_run: "true" }, signal: AbortSignal.timeout(PLAN_MS) });
  } catch (error) {
    refused = error;
  } finally {
    asks = false;
  }
  return dialog((close) => {
    const said = h("div", {});
    const typed = name && h("input", { name: "typed", autocomplete: "off", spellcheck: "false", required: true });
    const go = h("button", { class: name ? "main danger" : "main" }, button);
    const submit = async (event) => {
      event.preventDefault();
      if (name && typed.value !== name) {
        said.replaceChildren(problem({ message: "The words differ", next: `type \`${name}\` to confirm` }));
        return;
      }
      go.disabled = true;
      try {
        const { warnings = [] } = await send();
        toast(done ?? plan.effect);
        // Those of the plan stand in the dialog.
        warnings.filter((words) => !plan.warnings.includes(words)).forEach(toast);
        close(true);
      } catch (error) {
        go.disabled = false;
        said.replaceChildren(problem(error));
      }
    };
    return h("form", { onsubmit: submit },
      h("h2", { id: "dialog-title" }, title),
      refused ? problem(refused) : h("p", {}, prose(plan.effect)),
      plan?.warnings.length > 0 && h("ul", { class: "warnings", "aria-label": "Warnings" }, plan.warnings.map((words) => h("li", {}, prose(words)))),
      plan && name && h("label", {}, h("span", {}, "Type ", h("code", {}, name), " to confirm"), typed),
      said,
      h("div", { class: "buttons" },
        h("button", { type: "button", autofocus: !name, onclick: () => close(false) }, back ?? (refused ? "Close" : "Cancel")), plan && go));
  });
}

/** A button for a change. In a list, `of` says to a screen reader which entry it is for. */
export function act(context, words, options, kind = "", of = null) {
  const label = of && `${words} ${of}`;
  return h("button", { type: "button", class: kind, "aria-label": label, disabled: !context.may("operate"), onclick: () => change(options()) }, words);
}

/** Why the buttons of a page cannot be used; `false`: they can. */
export function locked(context) {
  return !context.may("operate") && h("p", { class: "muted small" },
    "Changes need the right ", h("code", {}, "operate"), ": sign in with a token that has it.");
}
