package explain

import (
	"time"

	"headgate/api/admin"
	"headgate/gateway/failure"
	"headgate/gateway/model"
	"headgate/gateway/routecheck"
	"headgate/gateway/snapshot"
	"headgate/ops/services"
	"headgate/sync/nginx/luapush"
)

// Outcome is what happens to a request.
type Outcome string

// The outcomes.
const (
	Backend        Outcome = "backend"
	Redirect       Outcome = "redirect"
	DirectResponse Outcome = "answer" // the gateway sends its own response, which is not an error
	Failure        Outcome = "error"
)

// Reason is why a request gets an error.
type Reason string

// The reasons.
const (
	NoListener       Reason = "NoListener"
	Refused          Reason = "Refused"   // nginx rejects the request as invalid
	NotLoaded        Reason = "NotLoaded" // the proxy has not received any routes since it started
	HostNotFound     Reason = "HostNotFound"
	HostUnusable     Reason = "HostUnusable" // the proxy cannot decode the entry for the hostname
	PathNotFound     Reason = "PathNotFound"
	RegexFailed      Reason = "RegexFailed"      // matching one of the host's regular expressions was aborted
	RouteUnavailable Reason = "RouteUnavailable" // the objects behind the route are broken
	ClientRefused    Reason = "ClientRefused"    // the route does not allow the client IP
	BodyTooLarge     Reason = "BodyTooLarge"     // Content-Length is above the limit
	NoEndpoints      Reason = "NoEndpoints"
	FilterRefused    Reason = "FilterRefused" // a filter of the route, such as authentication, refuses the request
	Ambiguous        Reason = "Ambiguous"     // a backend could interpret the path or host as another route with different access checks
	Unexplained      Reason = "Unexplained"   // any other cause
)

// Explanation is what happens to one request and why. Its JSON is what `headgate explain -o json` prints;
// fields are only ever added.
type Explanation struct {
	Request Request `json:"request"`
	Outcome Outcome `json:"outcome"`
	// Status is the HTTP status of a response from the gateway itself. It is 0 if the request is forwarded.
	Status int `json:"status,omitempty"`
	// Reason is the cause of an error as a code, and Why is the same cause as a sentence. Both are empty if there is no error.
	Reason Reason `json:"reason,omitempty"`
	Why    string `json:"why,omitempty"`
	// Cause is set if the request fails because something is broken. It is the name under which the status lists that fault.
	Cause string `json:"cause,omitempty"`
	// FailureReason is the name under which logs and metrics would record the error.
	FailureReason failure.Reason `json:"failureReason,omitempty"`
	// Failures says why real requests of the same route have failed on this host in the last five minutes.
	Failures []failure.Summary `json:"failures,omitempty"`

	Listener string `json:"listener,omitempty"` // "https 0.0.0.0:443 http2"
	// Class is set if the request arrives on an address that is reserved for one Ingress class.
	Class   string   `json:"class,omitempty"`
	Gateway *Gateway `json:"gateway,omitempty"`
	Host    *Host    `json:"host,omitempty"`
	Match   *Match   `json:"match,omitempty"`
	Source  *Source  `json:"source,omitempty"`
	// Policies are the EdgePolicies of the route, with the most specific last. Checks are the access checks that a request must pass.
	Policies []string           `json:"policies,omitempty"`
	Checks   []routecheck.Check `json:"checks,omitempty"`
	// Filters say what annotations such as enable-cors do to the request.
	Filters []string `json:"filters,omitempty"`
	// Untested lists the authentication that the outcome assumes to succeed: "password" for auth-secret, "credentials" and "claims" for
	// an EdgePolicy, and "server" for an external authentication server. A check from which the request is exempt is left out.
	Untested []string  `json:"untested,omitempty"`
	Location string    `json:"location,omitempty"`
	Upstream *Upstream `json:"upstream,omitempty"`
	// Sent is the request as the endpoint would receive it.
	Sent        *Sent        `json:"sent,omitempty"`
	Profile     *Profile     `json:"profile,omitempty"`
	Certificate *Certificate `json:"certificate,omitempty"`
	// Stream is the TCP or UDP service that listens on the requested port.
	Stream *services.Service `json:"stream,omitempty"`
	// Unresolved is the hostname of a tcp:// or udp:// URL. It is set if the name's address is unknown, so that the explanation is a guess.
	Unresolved string `json:"unresolved,omitempty"`
	// Problems are the errors and warnings of the objects that handle the request or mention its hostname.
	Problems []admin.Problem `json:"problems"`
	// Hints are further facts that may lead to the cause.
	Hints []string `json:"hints"`
	// Revision is the version of the routing state that the proxy used.
	Revision uint64 `json:"revision,omitempty"`
}

// Request is the request that the user wants explained.
type Request struct {
	Method string `json:"method"`
	URL    string `json:"url"`
	// Host and Path are the values on which the proxy routed. Path is decoded and normalised.
	Host   string   `json:"host,omitempty"`
	Path   string   `json:"path,omitempty"`
	Client string   `json:"client"`
	Header []string `json:"header,omitempty"`
}

// Host is the virtual host that serves the request. Name is the exact hostname, a wildcard such as "*.example.com", or "" for any host.
type Host struct {
	Name string `json:"name"`
	TLS  bool   `json:"tls"`
}

// fallbackMatchType is the Match.Type of a host's fallback route. That route applies the annotations of the host's oldest Ingress to
// requests that match no rule.
const fallbackMatchType = "rest"

// Match is the rule that matches the request.
type Match struct {
	Type string `json:"type"` // "exact", "prefix", "regex", or "rest" if no rule matches
	Path string `json:"path"`
	// When lists the rule's conditions on the method, headers and query.
	When string `json:"when,omitempty"`
}

// Source is the Kubernetes object that defines the matching rule, and the Service to which the rule points.
type Source struct {
	Kind      string `json:"kind"`
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	Origin    string `json:"origin,omitempty"`  // the manifest file, if the object does not come from a cluster
	Rule      string `json:"rule,omitempty"`    // "spec.rules[0] (name)"
	Service   string `json:"service,omitempty"` // "namespace/name" if it is in another namespace
	Port      string `json:"port,omitempty"`
}

func (s *Source) ServiceKey() (key snapshot.Key) {
	key.Namespace, key.Name = model.Source{Namespace: s.Namespace, Service: s.Service}.ServiceName()
	return key
}

// Upstream is the Service port that receives the request. Peers are its endpoints.
type Upstream struct {
	ID        string         `json:"id"`
	Algorithm string         `json:"algorithm,omitempty"`
	Peers     []luapush.Peer `json:"peers"`
	// Troubled lists the endpoints that are down or ejected, or have failed recently.
	Troubled []luapush.PeerView `json:"troubled,omitempty"`
	// Among lists all upstreams of a weighted traffic split. ID is the upstream that was picked for this request.
	Among []string `json:"among,omitempty"`
	// Clusters is missing unless several clusters may serve the upstream.
	Clusters []luapush.ClusterShare `json:"clusters,omitempty"`
}

// Sent is the request as the endpoint would receive it.
type Sent struct {
	Method    string `json:"method"`
	URI       string `json:"uri"`
	Host      string `json:"host"`
	Rewritten bool   `json:"rewritten"`
}

// Profile holds the route's proxy settings: the body size limit, timeouts, retries and buffering.
type Profile struct {
	Name         string `json:"name,omitempty"` // empty for the default profile
	MaxBodyBytes int64  `json:"maxBodyBytes"`   // 0: no limit
	// ConnectMs, SendMs and ReadMs are the upstream timeouts, and Tries is the maximum number of attempts. If all are 0, the defaults
	// apply: 5 s, 60 s, 60 s and 3 attempts.
	ConnectMs int `json:"connectMs,omitempty"`
	SendMs    int `json:"sendMs,omitempty"`
	ReadMs    int `json:"readMs,omitempty"`
	Tries     int `json:"tries,omitempty"`
	// StreamsRequests is true if request bodies are passed on as they arrive. Otherwise the proxy reads the whole body first.
	StreamsRequests bool `json:"streamsRequests,omitempty"`
	// BuffersResponses is true if the proxy reads ahead of a slow client.
	BuffersResponses bool `json:"buffersResponses,omitempty"`
}

// Certificate is the certificate that the proxy presented in the TLS handshake.
type Certificate struct {
	// ID is the Secret as "namespace/name". It is "default" for the generated certificate, and "" if the daemon no longer knows the
	// certificate.
	ID       string    `json:"id"`
	Subject  string    `json:"subject"`
	Names    []string  `json:"names"`
	NotAfter time.Time `json:"notAfter"`
	// Fits reports whether the certificate is valid for the hostname of the URL.
	Fits        bool `json:"fits"`
	Expired     bool `json:"expired"`
	NotYetValid bool `json:"notYetValid,omitempty"`
}
