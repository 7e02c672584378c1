"use strict";
// Building blocks. Text reaches the page only through `append`, so a name or a payload can never become markup.

const $ = (id) => document.getElementById(id);

const fill = (element, attributes, children) => {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name, value);
    else if (value !== undefined && value !== false && value !== "") element.setAttribute(name, value);
  }
  element.append(...children.flat().filter((child) => child !== undefined && child !== null && child !== false && child !== ""));
  return element;
};
const html = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);
const svg = (tag, attributes = {}, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
const button = (label, click, attributes = {}) => html("button", { type: "button", click, ...attributes }, label);

const counted = (count, noun) => `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;

const formatAge = (time) => {
  const seconds = (Date.now() - Date.parse(time)) / 1000;
  const units = [["days", 86400], ["hours", 3600], ["min", 60]];
  const [unit, size] = units.find(([, length]) => Math.abs(seconds) >= 2 * length) || ["s", 1];
  const amount = `${Math.floor(Math.abs(seconds) / size)} ${unit}`;
  return seconds < -1 ? `in ${amount}` : `${amount} ago`;
};
const renderTime = (time) => html("time", { datetime: time, title: new Date(time).toLocaleString() }, formatAge(time));

const renderValue = (value) => {
  if (typeof value === "string") return value;
  if (value.is_time) return renderTime(value.text);
  const bar = value.share !== undefined && html("meter", { value: String(value.share), high: 0.9, optimum: 0.5, "aria-hidden": "true" });
  return html(value.href ? "a" : "span", { href: value.href, class: value.tone }, value.text, bar);
};

const renderField = ({ name, label, value = "", is_long: isLong, type, choices, hint, syntax }) => {
  const attributes = { name, type, placeholder: hint, autocomplete: "off", spellcheck: "false", step: type === "datetime-local" && 1, min: type === "number" && "0", required: type === "file" };
  const input = choices?.length
    ? html("select", { name }, choices.map((choice) => html("option", {}, choice)))
    : html(isLong ? "textarea" : "input", attributes);
  if (value) input.value = value;
  input.shown = input.value;
  return html("label", { class: isLong && "long" }, label, input, syntax && renderMeaning(input, syntax));
};

// Returns the values of a form. A time is in the browser's zone. Of the settings, only the changed ones count.
const readForm = (form) => {
  const values = {};
  for (const { name, type, value, shown, files } of form.elements) {
    if (!name || (value === "" && ["number", "datetime-local"].includes(type))) continue;
    if (type === "file") values[name] = files[0];
    else if (!name.startsWith("settings.")) values[name] = type === "datetime-local" ? new Date(value).toISOString() : value;
    else if (value !== shown) (values.settings ??= {})[name.slice("settings.".length)] = value;
  }
  return values;
};

// Opens the dialog. It stays open, with the error, while `submit` fails, and also if `submit` asks another question.
// With `mustType`, the user has to type that text first.
const ask = ({ question, label, fields = [], intro, extra = [], mustType, submit }) => {
  const dialog = $("dialog");
  const error = html("p", { class: "critical error", role: "alert" }), progress = html("p", { role: "status" });
  const confirm = html("button", { class: mustType ? "primary danger" : "primary", disabled: Boolean(mustType) }, label);
  const cancel = button("Cancel", () => dialog.close(), { autofocus: !fields.length && !mustType });
  const input = (event) => (confirm.disabled = event.target.value !== mustType);
  const typed = mustType && html("label", {}, `Type ${mustType} to confirm`, html("input", { id: "typed", autocomplete: "off", input }));
  const send = async (event) => {
    event.preventDefault();
    if (confirm.disabled) return;
    confirm.disabled = true;
    error.textContent = "";
    try {
      await submit(readForm(form), { isOpen: () => dialog.open && form.isConnected, show: (text) => (progress.textContent = text) });
      if (form.isConnected) dialog.close();
    } catch (failure) {
      [error.textContent, progress.textContent] = [failure.message, ""];
    }
    confirm.disabled = false;
  };
  const buttons = html("div", { class: "controls" }, confirm, cancel), title = html("h2", { id: "question" }, question);
  const grid = fields.length > 0 && html("div", { class: fields.length > 6 ? "fields many" : "fields" }, fields.map(renderField));
  const form = html("form", { submit: send }, title, intro, grid, extra, typed, progress, error, buttons);
  dialog.replaceChildren(form);
  if (!dialog.open) dialog.showModal();
  typed?.control?.focus();
};
