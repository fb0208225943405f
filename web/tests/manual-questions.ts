// Frequent public questions about ingress-nginx and MetalLB. `source` is a public page that raises the question, and `query` is how a
// user might type it. `answers` are regular expressions for the URLs of the sections that answer it. Queries and answers are
// model-labelled.
export const questions = [
  {
    query: "413 request entity too large",
    source: "https://apipark.com/techblog/en/solve-ingress-controller-upper-limit-request-size-issues/",
    answers: ["operations/troubleshooting.html#413", "howto/common-tasks.html#.*(upload|body)"],
  },
  {
    query: "rewrite url path",
    source: "https://medium.com/ww-engineering/kubernetes-nginx-ingress-traffic-redirect-using-annotations-demystified-b7de846fb43d",
    answers: ["howto/common-tasks.html#.*rewrite", "reference/annotations.html#row-rewrite-target"],
  },
  {
    query: "redirect http to https",
    source: "https://codemia.io/knowledge-hub/path/kubernetes_ingress_nginx_redirect_to_https",
    answers: ["howto/common-tasks.html#.*redirect.*https", "reference/annotations.html#row-(force-)?ssl-redirect"],
  },
  {
    query: "get real client ip behind load balancer",
    source: "https://github.com/kubernetes/ingress-nginx/issues/11319",
    answers: [
      "howto/common-tasks.html#.*client-ip",
      "reference/load-balancers.html#client-ip",
      "operations/troubleshooting.html#.*client-ip",
    ],
  },
  {
    query: "whitelist ip addresses",
    source: "https://github.com/kubernetes/ingress-nginx/issues/1410",
    answers: [
      "howto/common-tasks.html#.*(allowlist|ip-address)",
      "howto/policies.html$",
      "reference/annotations.html#row-(white|allow)list-source-range",
    ],
  },
  {
    query: "websocket closes after 60 seconds",
    source: "https://github.com/kubernetes/ingress-nginx/issues/2917",
    answers: ["howto/grpc-and-websockets.html($|#1)", "reference/protocols.html#long-lived", "howto/common-tasks.html#.*websocket"],
  },
  {
    query: "how to enable cors",
    source: "https://github.com/kubernetes/ingress-nginx/issues/676",
    answers: ["howto/common-tasks.html#.*cors", "reference/annotations.html#row-enable-cors"],
  },
  {
    query: "sticky sessions not working",
    source: "https://github.com/kubernetes/ingress-nginx/issues/2252",
    answers: ["howto/common-tasks.html#.*sticky", "reference/annotations.html#row-affinity$"],
  },
  {
    query: "fake certificate instead of my ssl certificate",
    source: "https://github.com/kubernetes/ingress-nginx/issues/4909",
    answers: ["operations/troubleshooting.html#.*certificate"],
  },
  {
    query: "502 bad gateway",
    source: "https://github.com/kubernetes/ingress-nginx/issues/4239",
    answers: ["operations/troubleshooting.html#502"],
  },
  {
    query: "upstream sent too big header",
    source: "https://github.com/kubernetes/ingress-nginx/pull/7946",
    answers: ["operations/troubleshooting.html#502", "reference/annotations.html#row-proxy-buffer-size"],
  },
  {
    query: "expose tcp port mysql",
    source: "https://github.com/kubernetes/ingress-nginx/issues/9714",
    answers: ["howto/tcp-and-udp.html", "reference/load-balancers.html#tcp-services"],
  },
  {
    query: "basic auth",
    source: "https://github.com/kubernetes/ingress-nginx/issues/2813",
    answers: [
      "howto/authentication.html($|#[12])",
      "howto/common-tasks.html#.*(basic|password)",
      "reference/annotations.html#row-auth-type",
    ],
  },
  {
    query: "external ip stuck pending",
    source: "https://github.com/metallb/metallb/issues/1526",
    answers: ["operations/troubleshooting.html#.*pending"],
  },
  {
    query: "external ip not reachable from outside",
    source: "https://github.com/metallb/metallb/issues/2109",
    answers: ["operations/troubleshooting.html#the-external-ip"],
  },
  {
    query: "assign static ip to service",
    source: "https://github.com/metallb/metallb/issues/506",
    answers: ["reference/load-balancers.html#(service-fields|.*static)"],
  },
  {
    query: "multiple services same ip",
    source: "https://github.com/metallb/metallb/issues/245",
    answers: ["reference/load-balancers.html#(service-fields|share)"],
  },
  {
    query: "layer 2 failover slow",
    source: "https://github.com/metallb/metallb/issues/767",
    answers: ["performance.html#vip$", "concepts.html#vips", "operations/troubleshooting.html#.*failover"],
  },
  {
    query: "externalTrafficPolicy local preserve source ip",
    source: "https://github.com/metallb/metallb/issues/2553",
    answers: ["howto/direct-return.html", "reference/load-balancers.html#(client-ip|service-fields)"],
  },
  {
    query: "high availability when a node fails",
    source: "https://github.com/metallb/metallb/issues/224",
    answers: ["start/two-hosts-with-a-vip.html", "concepts.html#vips", "operations/reaching-pods.html#when-a-node-dies"],
  },
];
