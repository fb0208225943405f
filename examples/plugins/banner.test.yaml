- name: a page gets the banner
  config: {html: <p>Staging</p>}
  request: {headers: {Accept-Encoding: gzip}}
  backend: {headers: {Content-Type: text/html, ETag: '"1"'}, body: <body>Hello</BODY></html>}
  expect:
    body: <body>Hello<p>Staging</p></BODY></html>
    headers: {ETag: W/"1"}
    backend: {headers: {Accept-Encoding: ""}}

- name: a fragment stays as it is
  config: {html: <p>Staging</p>}
  backend: {headers: {Content-Type: text/html}, body: <li>One of many</li>}
  expect: {body: <li>One of many</li>}

- name: other types are not touched
  config: {html: <p>Staging</p>}
  backend: {headers: {Content-Type: application/json}, body: '"</body>"'}
  expect: {body: '"</body>"', headers: {Content-Length: "9"}}
