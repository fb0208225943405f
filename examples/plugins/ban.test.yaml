- name: a few failures are passed on
  config: {failures: 3}
  backend: {status: 401}
  repeat: 3
  expect: {status: 401}

- name: the next request is refused
  config: {failures: 3, seconds: 60}
  backend: {status: 401}
  repeat: 4
  expect: {status: 429, headers: {Retry-After: "60"}, log: 127.0.0.1 is banned}

- name: other answers do not count
  config: {failures: 1}
  backend: {status: 500}
  repeat: 3
  expect: {status: 500}

- name: a success is no failure
  config: {statuses: [200]}
  expect: {problem: "config.statuses[0]: it is 200; write at least 400"}
