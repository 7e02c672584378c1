// The buttons that change something. A destructive one first says what it will remove, and needs the name typed.

const MEANING_DELAY_MS = 120;

// Shows how the monitor understands the text of a field, which it reads with the parser of the change itself.
const renderMeaning = (input, syntax) => {
  const meaning = html("small", { class: "meaning", "aria-live": "polite" });
  let timer;
  const explain = async () => {
    const text = input.value;
    if (!text.trim()) return;
    const answer = await post("request", { action: "explain_field", syntax, text }).catch((error) => ({ text: error.message }));
    if (input.value !== text) return;
    meaning.textContent = answer.is_valid ? `= ${answer.text}` : answer.text;
    meaning.classList.toggle("critical", !answer.is_valid);
  };
  input.addEventListener("input", () => {
    meaning.replaceChildren();
    meaning.classList.remove("critical");
    clearTimeout(timer);
    timer = setTimeout(explain, MEANING_DELAY_MS);
  });
  explain();
  return meaning;
};

// A count reads messages, so it is not repeated with every update of the page, and says how old it is.
const renderCount = (request, account) => {
  const text = html("span", { role: "status" });
  const count = async () => {
    text.replaceChildren("Counting.");
    try {
      const answer = await post("request", { ...request, account });
      text.replaceChildren(answer.text, " ", html("span", { class: "muted" }, "Counted ", renderTime(new Date().toISOString()), "."));
    } catch (error) {
      text.replaceChildren(`The count is unknown: ${error.message}`);
    }
  };
  count();
  return html("div", { class: "controls count" }, text, button("Count again", count));
};

// The monitor stores the file as it arrives. Closing the dialog ends the upload, and the store keeps what it had.
const sendUpload = async (request, file, dialog) => {
  const upload = new AbortController();
  $("dialog").addEventListener("close", () => upload.abort(), { once: true });
  dialog.show(`Uploading ${counted(file.size, "byte")}.`);
  const query = new URLSearchParams({ ...request, confirmed: true });
  const options = { headers: { "Content-Type": "application/octet-stream" }, signal: upload.signal };
  try {
    return await (await send(`upload?${query}`, file, options)).json();
  } catch (error) {
    if (error instanceof Refusal) throw error;
    throw new Error(`The upload did not finish: ${describeFailure(error)}. Look whether ${request.name} is stored before you repeat it.`);
  }
};

// Sends a change until it is complete or its dialog is closed, and returns the last result.
const sendChange = async ({ file, ...request }, dialog) => {
  if (file) return sendUpload(request, file, dialog);
  dialog.show("Waiting for the server.");
  let result = await post("request", { ...request, confirmed: true });
  while (result.next && dialog.isOpen()) {
    dialog.show(result.outcome);
    result = await post("request", { ...request, ...result.next, confirmed: true });
  }
  return result.next ? { outcome: `Stopped. ${result.outcome}`, is_warning: true } : result;
};

// Asks for the fields and the confirmation of an action. `onDone` gets its result, and `onError` any failure.
const runAction = async (action, account, onDone, onError) => {
  const send = (request, dialog) => sendChange(request, dialog).then(onDone, (error) => {
    onError(error);
    throw error;
  });
  const assess = async ({ file, ...request }) => (await post("request", { ...request, preview: true })).impact;
  const confirm = (request, impact) => ask({
    question: action.question,
    label: action.label,
    intro: impact && html("p", { class: "warning impact" }, impact.text),
    mustType: impact?.name,
    submit: (_, dialog) => send({ ...request, ...impact?.fields }, dialog),
  });
  const base = { ...action.request, account };
  if (!action.fields?.length) return confirm(base, await assess(base));
  const submit = async (values, dialog) => {
    const request = { ...base, ...values };
    if (request.file) request.name ||= request.file.name;
    const impact = await assess(request);
    if (!dialog.isOpen()) return;
    return impact ? confirm(request, impact) : send(request, dialog);
  };
  ask({ ...action, submit });
};

// `current` returns the section as of the last refresh, so that a form opens with the server's values.
const renderTools = (tools, refresh, current) => {
  if (whyNoLogin) return [html("p", { class: "muted" }, whyNoLogin)];
  const ofAccount = tools.account ? `a user of account ${tools.account_name || tools.account}` : "a user of the system account";
  const ofAnyAccount = session ? "a user of an account with JetStream" : "a login";
  const who = tools.is_for_any_account ? ofAnyAccount : ofAccount;
  const fits = () => {
    if (tools.account) return tools.account === session.account;
    // The system account cannot have streams.
    return tools.is_for_any_account ? !session.is_system : session.is_system;
  };
  if (!session || !fits()) {
    const state = session ? `You are logged in to account ${session.account_name}. ` : "";
    return [html("div", { class: "controls" }, html("span", { class: "muted" }, `${state}This needs ${who}.`), button("Log in", logIn))];
  }
  const outcome = html("div", { class: "outcome", role: "status" });
  const report = (error) => outcome.replaceChildren(html("p", { class: "critical" }, error.message));
  const act = (action) => {
    const onDone = (result) => {
      $("done").replaceChildren();
      (outcome.isConnected ? outcome : $("done")).replaceChildren(html("p", { class: result.is_warning ? "warning" : "ok" }, result.outcome), ...(result.reply ? renderContent(result.reply) : []));
      if (action.request.action !== "delete_stream") browser?.reload();
      refresh();
    };
    return runAction(action, tools.account, onDone, report).catch(report);
  };
  const browser = tools.browser && (tools.browser === "watch" ? renderWatch : renderBrowser)(tools, act, report);
  const buttons = (wanted) => tools.actions.flatMap(({ label, is_destructive: isDestructive = false }, at) =>
    (isDestructive === wanted ? [button(label, () => act(current().actions[at]), { class: isDestructive && "destructive" })] : []));
  const destructive = buttons(true);
  const apart = destructive.length > 0 && html("div", { class: "controls apart", role: "group", "aria-label": "Destructive actions" }, destructive);
  const note = tools.is_for_any_account && html("span", { class: "muted" }, `In account ${session.account_name}.`);
  const count = tools.count_request && renderCount(tools.count_request, tools.account);
  return [count, html("div", { class: "controls" }, buttons(false), note, apart), outcome, ...(browser?.elements ?? [])];
};
