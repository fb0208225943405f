// Unlike a cookie, the browser's storage is private to one origin, including its port. All tabs share it.
const key = "session";

export const keepSession = (secret: string) => localStorage.setItem(key, secret);

export const forgetSession = () => localStorage.removeItem(key);

export function sessionHeaders(): Record<string, string> {
  const secret = localStorage.getItem(key);
  return secret ? { "X-Headgate-Session": secret } : {};
}
