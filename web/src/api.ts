import { useCallback, useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Operations } from "./api.gen";
import { type Params, queryString } from "./location";
import { forgetSession, keepSession, sessionHeaders } from "./session";

/** The operations of the daemon, by method and path. */
type Api = { [O in Operations[keyof Operations] as `${O["method"]} ${O["path"]}`]: O };

export type Answer<Name extends keyof Api> = Api[Name]["response"];

interface Input<Name extends keyof Api> {
  query?: Api[Name]["query"];
  body?: Api[Name]["body"];
  /** Takes the place of the {parameter} in the path. */
  id?: string;
}

const pollMs = 3000;
/** A healthy daemon waits up to 1.5 s for another host. */
const patienceMs = 2000;
const pollTimeoutMs = 15_000;

export class ApiError extends Error {
  /** `status` is 0 if there was no answer. */
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

const messageOf = (error: unknown) => (error instanceof Error ? error.message : String(error));

export async function call<Name extends keyof Api>(name: Name, input: Input<Name> = {}, signal?: AbortSignal): Promise<Answer<Name>> {
  const [method, path = ""] = name.split(" ");
  // Relative, so that the dashboard can be published below a path.
  const url = `api/v1${path.replace(/\{.*\}/, encodeURIComponent(input.id ?? ""))}${queryString((input.query ?? {}) as Params)}`;
  const body = input.body && JSON.stringify(input.body);
  const headers = { ...sessionHeaders(), ...(body && { "Content-Type": "application/json" }) };
  const response = await fetch(url, { method, signal, cache: "no-store", headers, body }).catch(() => undefined);
  const answer = await response?.json().catch(() => undefined);
  // What is not JSON comes from a proxy in front of the daemon.
  if (!response || answer === undefined) throw new ApiError(0, "The daemon does not answer.");
  if (!response.ok) throw new ApiError(response.status, answer.error);
  return answer;
}

export const logIn = async (body: Api["POST /session"]["body"]) => keepSession((await call("POST /session", { body })).secret);

export const logOut = () => call("DELETE /session").then(forgetSession);

/** Has everything on the page ask again now. */
export const refresh = () => dispatchEvent(new Event("refresh"));

export interface Live<T> {
  /** The last answer. It stays while the daemon is away, and until other input is answered or fails. */
  data?: T;
  /** Why the daemon refused the last question. */
  error?: string;
  /** That of the last question: 0 if it got no answer. */
  status?: number;
  /** The answer to the current question is overdue. */
  waiting?: boolean;
}

/** Asks now, and every few seconds while the page is visible. */
export function useLive<Name extends keyof Api & `GET ${string}`>(name: Name, input: Input<Name> = {}): Live<Answer<Name>> {
  const [live, setLive] = useState<Live<Answer<Name>>>({});
  const question = JSON.stringify(input);
  const answered = useRef("");
  useLayoutEffect(() => {
    let current: AbortController | undefined;
    let timer = 0;
    const stop = () => {
      clearTimeout(timer);
      current?.abort();
      current = undefined;
    };
    const ask = async () => {
      stop();
      const mine = new AbortController();
      current = mine;
      timer = window.setTimeout(() => mine.abort(), pollTimeoutMs);
      const overdue = window.setTimeout(() => setLive((last) => ({ ...last, waiting: true })), patienceMs);
      const answer = await call(name, JSON.parse(question), mine.signal).catch((error: ApiError) => error);
      clearTimeout(overdue);
      if (current !== mine) return;
      current = undefined;
      if (!(answer instanceof ApiError)) answered.current = question;
      const isSameQuestion = answered.current === question;
      if (!(answer instanceof ApiError)) setLive({ data: answer, status: 200 });
      else if (answer.status === 0) setLive(({ data }) => ({ data: isSameQuestion ? data : undefined, status: 0 }));
      else setLive({ error: answer.message, status: answer.status });
      clearTimeout(timer);
      timer = window.setTimeout(askIfVisible, pollMs);
    };
    const askIfVisible = () => document.hidden || current || ask();
    addEventListener("refresh", ask);
    addEventListener("visibilitychange", askIfVisible);
    ask();
    return () => {
      stop();
      removeEventListener("refresh", ask);
      removeEventListener("visibilitychange", askIfVisible);
    };
  }, [name, question]);
  return live;
}

interface Task<T> {
  busy?: boolean;
  data?: T;
  error?: string;
}

/** Follows work that the user starts. Only the last start counts. */
export function useTask<T>(): [Task<T>, (work: () => Promise<T>) => Promise<void>] {
  const [task, setTask] = useState<Task<T>>({});
  const starts = useRef(0);
  const start = useCallback(async (work: () => Promise<T>) => {
    const mine = ++starts.current;
    setTask({ busy: true });
    const outcome = await work().then(
      (data) => ({ data }),
      (error) => ({ error: messageOf(error) }),
    );
    if (mine === starts.current) setTask(outcome);
  }, []);
  return [task, start];
}
