// Keeps likely secrets in a definition off the screen. The admin API itself returns them to a full token.

const SECRET_NAME = /auth|cookie|credential|pass|secret|signature|token|(?<!limit_)key/i;
const LOGIN = /^(auth|authenticate|login)$/i; // as in {"op": "auth", "args": [...]}
const PAYLOAD_NAME = /^(args?|arguments|body|data|params|payload)$/i;
// These fields list names, so "auth" in them is no login.
const NAMES = /^(channels|labels|patterns|requires|streams|topics)$/;
const REFERENCE = /^(\w+ )?\{(env|file|field):[^{}]*\}$/;
// A secret in a form body or a connection string. A backslash matches only one alternative, or an unclosed quote would hang the page.
const PAIR = new RegExp(String.raw`(?<![\w.-])(?=[\w.-]*?(?:${SECRET_NAME.source})|pwd\b)([\w.-]+\s*=\s*)('(?:\\.|[^'\\])*'|"(?:\\.|[^"\\])*"|\{[^}]*\}|[^\s&;]+)`, "gis");
// An "@" in a path or a query ends no login (RFC 3986, section 3.2). But if a colon is followed by no port, that is
// a password with an unescaped "/", "?" or "#".
const URL_LOGIN = /:\/\/([^/?#]*|[^/?#:[{]*:(?!(\d+|\{[^}]*\})[/?#])[^@]*)@/g;
const URL_QUERY = /\?.+/s;
const HIDDEN = "[hidden]";

/** Return the `fields` of a definition as JSON, without likely secrets. */
export function maskedJson(fields) {
  // A custom kind may send its fields as a login message. Only its payload is hidden, and a hook named "login" is no such message.
  const isLogin = Object.entries(fields).some(([name, value]) => !name.startsWith("on_") && isLoginWord(value));
  return JSON.stringify(fields, (name, value) => {
    if (value === fields) return value;
    return isLogin && PAYLOAD_NAME.test(name) ? HIDDEN : masked(name, value);
  });
}

function isLoginWord(value) {
  return typeof value === "string" && LOGIN.test(value);
}

/** Hide values and `name=value` pairs with a telling name, login messages, and the login and query of a URL. */
function masked(name, value) {
  if (typeof value === "boolean" || (typeof value === "string" && REFERENCE.test(value))) return value;
  if (SECRET_NAME.test(name)) return HIDDEN;
  if (value && typeof value === "object" && !NAMES.test(name) && Object.values(value).some(isLoginWord)) return HIDDEN;
  if (typeof value !== "string") return value;
  if (/^\s*[[{]\s*["[{]/.test(value) && SECRET_NAME.test(value)) return HIDDEN; // a JSON message, such as a login
  const text = value.includes("://") ? value.replace(URL_LOGIN, `://${HIDDEN}@`).replace(URL_QUERY, `?${HIDDEN}`) : value;
  return text.replace(PAIR, (pair, start, given) => (REFERENCE.test(given) ? pair : `${start}${HIDDEN}`));
}
