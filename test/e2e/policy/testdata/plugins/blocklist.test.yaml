- name: a request sees what the task has stored
  config: {url: $service}
  service: {headers: {X-Token: a token that is longer than a counter}, body: "10.0.0.0/8 wide\r\n10.1.0.0/17 narrow"}
  request: {client: 10.1.127.1, path: "/?ip=10.1.128.1"}
  expect: {body: "narrow, wide, a token that is longer than a counter, true"}

- name: another policy has its own values
  config: {url: $service}
  request: {path: "/?ip=10.1.128.1"}
  expect: {body: "nil, nil, nil, false"}

- name: an error in the function for a line ends the task
  config: {url: $service}
  service: {body: "nonsense line\n"}
  expect: {status: 200, log: "blocklist.lua:17: it is not an IP address or a network"}

- name: a task has no request
  config: {url: $service, mistake: true}
  expect: {status: 200, log: "r:header cannot be used in the hook task"}

- name: a network is checked
  config: {url: $service, office: 10.0.0.0/33}
  expect: {problem: "config.office: the plugin takes an IP address or a network"}
