// The buttons that change something. A destructive one first says what it will remove, and needs the name typed.

// Sends a change until it is complete or its dialog is closed, and returns the last result.
const sendChange = async (request, dialog) => {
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
  const assess = async (request) => (await post("request", { ...request, preview: true })).impact;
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
    const request = { ...base, ...values }, impact = await assess(request);
    if (!dialog.isOpen()) return;
    return impact ? confirm(request, impact) : send(request, dialog);
  };
  ask({ ...action, submit });
};

// `current` returns the section as of the last refresh, so that a form opens with the server's values.
const renderTools = (tools, refresh, current) => {
  if (whyNoLogin) return [html("p", { class: "muted" }, whyNoLogin)];
  const ofAccount = tools.account ? `a user of account ${tools.account_name || tools.account}` : "a user of the system account";
  const who = tools.is_for_any_account ? "a login" : ofAccount;
  if (!session || (tools.account && tools.account !== session.account)) {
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
  const note = tools.is_for_any_account ? `In account ${session.account_name}.` : !session.is_system && `This needs ${who}.`;
  return [html("div", { class: "controls" }, buttons(false), !tools.account && html("span", { class: "muted" }, note), apart), outcome, ...(browser?.elements ?? [])];
};
