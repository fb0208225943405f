package model

import "encoding/json"

// Rules are what snippets and the headgate.io annotations of an Ingress become (docs/design/0012-snippets.md).
type Rules struct {
	// Program is shared by the routes of an object. It may hold tokens.
	Program *Program
	// Summary says in words, and without tokens, what Program and the settings beside it do.
	Summary []string
	// Restricts is set if some requests are refused, and Everywhere if the object's own rules do so outside of a Location.
	Restricts, Everywhere bool
	// Routes is set if some requests are answered or get another path.
	Routes bool
}

// Program is data for lua/headgate/filter/snippet, which reads it by these JSON names.
type Program struct {
	// Each of these three inherits from the one before it.
	HTTP   Scope `json:"http"`
	Server Scope `json:"server"`
	Paths  Scope `json:"paths"`
	// OwnAdd and OwnErrorPages keep Paths from inheriting these fields.
	OwnAdd        bool `json:"ownAdd,omitempty"`
	OwnErrorPages bool `json:"ownErrorPages,omitempty"`
	// Relative leaves redirects to a path without scheme and host.
	Relative bool `json:"relative,omitempty"`
	// Variables are those that actions and named groups set. They start empty.
	Variables []string `json:"variables,omitempty"`
	// Tables and FromAuth define further variables. In FromAuth, "upstream" means the authentication server.
	Tables   map[string]*Table   `json:"tables,omitempty"`
	FromAuth map[string]Template `json:"fromAuth,omitempty"`
}

// JSON gives equal bytes for equal programs.
func (p *Program) JSON() []byte {
	text, err := json.Marshal(p)
	if err != nil {
		panic("model: a program cannot be written: " + err.Error()) // every field of it can
	}
	return text
}

// Scope corresponds to a block of nginx.conf.
type Scope struct {
	Actions   []Action   `json:"actions,omitempty"`
	Locations []Location `json:"locations,omitempty"`
	// Internal gives 404 to requests that no rewrite or error page brought here.
	Internal bool `json:"internal,omitempty"`
	// OtherMethods replaces Access for requests whose method is not in Methods.
	Methods      []string      `json:"methods,omitempty"`
	OtherMethods []AddressRule `json:"otherMethods,omitempty"`

	// These add to those of the outer scope. Input changes the request before authentication, Send after it, Set the response.
	Input []HeaderRule `json:"input,omitempty"`
	Send  []HeaderRule `json:"send,omitempty"`
	Set   []HeaderRule `json:"set,omitempty"`

	// Each of the rest is inherited if it is empty.
	Access         []AddressRule `json:"access,omitempty"`
	Rates          []Limit       `json:"rates,omitempty"`
	InFlight       []Limit       `json:"inFlight,omitempty"`
	RateStatus     int           `json:"rateStatus,omitempty"`
	InFlightStatus int           `json:"inFlightStatus,omitempty"`
	Target         Template      `json:"target,omitempty"` // for the peer, encoded
	Hide           []string      `json:"hide,omitempty"`   // headers of the peer
	Add            []HeaderRule  `json:"add,omitempty"`
	Expires        Template      `json:"expires,omitempty"`
	ContentType    string        `json:"contentType,omitempty"` // of answers
	Cookies        []CookieRule  `json:"cookies,omitempty"`
	Replace        [][2]Template `json:"replace,omitempty"` // in the body; at most MaxReplacements
	ReplaceTypes   []string      `json:"replaceTypes,omitempty"`
	ErrorPages     []ErrorRule   `json:"errorPages,omitempty"`
	NoLog          bool          `json:"noLog,omitempty"`
}

// Location is a Scope for some paths.
type Location struct {
	// Match is "" or "^~" for a prefix, "=", "~" for a regex, or "@" for the name of an error page.
	Match string `json:"match"`
	Path  string `json:"path"`
	// Proxies lets requests that the scope does not answer go on. Otherwise they get 404.
	Proxies bool `json:"proxies,omitempty"`
	Scope
}

// Verb is what an Action does.
type Verb string

// The verbs, and the fields that they use.
const (
	DoSet      Verb = "set"      // Name, Value, Escape
	DoIf       Verb = "if"       // Value; Pattern, Equals or neither; Negated, Normalized, Then
	DoAnswer   Verb = "answer"   // Status, Value
	DoRedirect Verb = "redirect" // Status, Value
	DoRewrite  Verb = "rewrite"  // Pattern, Value, Query, DropQuery; Status for a redirect, or Stop
	DoBreak    Verb = "break"
)

// Action is one of the things that happen, in their order, before access is checked.
type Action struct {
	Verb    Verb      `json:"verb"`
	Name    string    `json:"name,omitempty"`
	Value   Template  `json:"value"`
	Escape  bool      `json:"escape,omitempty"`
	Pattern string    `json:"pattern,omitempty"`
	Equals  *Template `json:"equals,omitempty"`
	Negated bool      `json:"negated,omitempty"`
	// Normalized tries the condition on the decoded path too, so that no other spelling gets past a ban.
	Normalized bool     `json:"normalized,omitempty"`
	Then       *Scope   `json:"scope,omitempty"`
	Status     int      `json:"status,omitempty"`
	Query      Template `json:"query,omitempty"`
	DropQuery  bool     `json:"dropQuery,omitempty"`
	Stop       string   `json:"stop,omitempty"` // "last" or "break"
}

// HeaderRule sets or adds a header. To set an empty value removes it; Name may then end in "*".
type HeaderRule struct {
	Name  string   `json:"name"`
	Value Template `json:"value"`
	// Variable is the HeaderVariable of a request header.
	Variable string `json:"variable,omitempty"`
	// Always, in Scope.Add, adds the header to errors too. Append, in Scope.Set, keeps the lines that are there.
	Always bool `json:"always,omitempty"`
	Append bool `json:"append,omitempty"`
	// IfPresent, Statuses and Types narrow the rule.
	IfPresent bool     `json:"ifPresent,omitempty"`
	Statuses  []int    `json:"statuses,omitempty"`
	Types     []string `json:"types,omitempty"`
}

// AddressRule gives a value, such as "allow" or "deny", to a range of addresses. The first rule that holds an address counts.
type AddressRule struct {
	// First and Last are "4" or "6" and the address in hexadecimal, so that they compare as text.
	First string `json:"first"`
	Last  string `json:"last"`
	Value string `json:"value"`
}

// Limit bounds the requests with the same Key: Requests in Seconds, or in flight. An empty key is not counted.
type Limit struct {
	Zone     string   `json:"zone"`
	Key      Template `json:"key"`
	Requests int      `json:"requests"`
	Seconds  int      `json:"seconds,omitempty"`
	// Burst requests may come early. Undelayed of them are served at once, and the others wait.
	Burst     int `json:"burst"`
	Undelayed int `json:"undelayed"`
}

// CookieRule changes attributes of the peer's cookies whose name matches.
type CookieRule struct {
	Pattern string   `json:"pattern"`
	Remove  []string `json:"remove"` // in lower case
	Append  string   `json:"append"` // "; Secure"
}

// ErrorRule answers some errors with a path, a named location or a redirect.
type ErrorRule struct {
	Statuses []int    `json:"statuses"`
	Value    Template `json:"value"`
	// Status replaces that of the error. With OfPage, the page decides.
	Status int  `json:"status,omitempty"`
	OfPage bool `json:"ofPage,omitempty"`
}

// Table derives a variable from Key, or from the client's address if it has Networks.
type Table struct {
	Key      Template            `json:"key"`
	Exact    map[string]Template `json:"exact,omitempty"` // by the key in lower case
	Patterns []TablePattern      `json:"patterns,omitempty"`
	Networks []AddressRule       `json:"networks,omitempty"`
	Default  Template            `json:"default"`
}

// TablePattern is a row of a Table.
type TablePattern struct {
	Pattern string   `json:"pattern"`
	Value   Template `json:"value"`
}
