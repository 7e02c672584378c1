"use strict";
// Building blocks. Text reaches the page only through `append`, so a name or a payload can never become markup.

const $ = (id) => document.getElementById(id);

const fill = (element, attributes, children) => {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name, value);
    else if (value !== undefined && value !== false && value !== "") element.setAttribute(name, value);
  }
  element.append(...children.flat().filter((child) => child !== undefined && child !== null && child !== false));
  return element;
};
const html = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);
const svg = (tag, attributes = {}, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
const button = (label, click, attributes = {}) => html("button", { type: "button", click, ...attributes }, label);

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
  return html(value.href ? "a" : "span", { href: value.href, class: value.tone }, value.text);
};

const renderField = ({ name, label, value = "", is_long: isLong, type }) => {
  const input = html(isLong ? "textarea" : "input", { name, type, autocomplete: "off", spellcheck: "false" });
  input.value = value;
  return html("label", {}, label, input);
};

// Opens the dialog. It stays open, with the error, while `submit` fails.
const ask = ({ question, label, fields = [], extra = [], submit }) => {
  const dialog = $("dialog");
  const error = html("p", { class: "critical error", role: "alert" });
  const confirm = html("button", { class: "primary" }, label);
  const cancel = button("Cancel", () => dialog.close(), { autofocus: !fields.length });
  const send = async (event) => {
    event.preventDefault();
    confirm.disabled = true;
    try {
      await submit(Object.fromEntries(new FormData(event.target)));
      dialog.close();
    } catch (failure) {
      error.textContent = failure.message;
    }
    confirm.disabled = false;
  };
  const buttons = html("div", { class: "controls" }, confirm, cancel);
  const title = html("h2", { id: "question" }, question);
  dialog.replaceChildren(html("form", { submit: send }, title, fields.map(renderField), extra, error, buttons));
  dialog.showModal();
};
