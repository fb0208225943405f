# With `unknown: 0`, the allowance is always used up.
- name: within the allowance, a browser gets its page at once
  config: {unknown: 1}
  request: {headers: {User-Agent: Mozilla/5.0 Firefox/140.0, Accept: "text/html,*/*;q=0.8"}}
  expect: {status: 200}

- name: beyond it, a browser is asked to come back
  config: {unknown: 0}
  request: {headers: {User-Agent: Mozilla/5.0 Firefox/140.0, Accept: "text/html,*/*;q=0.8", Sec-Fetch-Mode: navigate}}
  expect: {status: 429, headers: {Refresh: "1", Retry-After: "1", Cache-Control: no-store}, contains: in a second}

- name: it gets the page when it does
  config: {unknown: 0}
  request: {headers: {User-Agent: Mozilla/5.0 Firefox/140.0, Accept: text/html}}
  repeat: 2
  expect: {status: 200}

- name: a crawler with a browser's name but without its Accept is asked too
  config: {unknown: 0}
  request: {headers: {User-Agent: Mozilla/5.0 Firefox/140.0}}
  expect: {status: 429}

- name: a form is never lost
  config: {unknown: 0}
  request: {method: POST, body: a=1, headers: {User-Agent: Mozilla/5.0 Firefox/140.0, Accept: text/html}}
  expect: {status: 200, backend: {body: a=1}}

- name: a page's fetch passes
  config: {unknown: 0}
  request: {headers: {User-Agent: Mozilla/5.0 Firefox/140.0, Accept: "*/*", Sec-Fetch-Mode: cors}}
  expect: {status: 200}

- name: a page's script passes over plain HTTP
  config: {unknown: 0}
  request: {headers: {User-Agent: Mozilla/5.0 Firefox/140.0, Accept: "*/*", Referer: "http://shop.test/"}}
  expect: {status: 200}

- name: git passes
  config: {unknown: 0}
  request: {headers: {User-Agent: git/2.47.0, Accept: "*/*"}}
  expect: {status: 200}

- name: a reader that asks for a feed passes
  config: {unknown: 0}
  request: {headers: {User-Agent: Mozilla/5.0 (compatible; Reader/1.0), Accept: "application/atom+xml, text/html"}}
  repeat: 6
  expect: {status: 200}

- name: a self-declared crawler gets some pages
  config: {unknown: 0}
  request: {headers: {User-Agent: Mozilla/5.0 (compatible; ExampleBot/1.0), Accept: text/html}}
  repeat: 5
  expect: {status: 200}

- name: it is then slowed down
  config: {unknown: 0}
  request: {headers: {User-Agent: "ExampleBot/1.0 (+https://bot.example)"}}
  repeat: 6
  expect: {status: 429, headers: {Retry-After: "5", Refresh: ""}}

- name: it can always read robots.txt
  config: {unknown: 0}
  request: {path: /robots.txt, headers: {User-Agent: "ExampleBot/1.0 (+https://bot.example)"}}
  repeat: 6
  expect: {status: 200}

- name: the allowance has no default
  expect: {problem: config.unknown}
