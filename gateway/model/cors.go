package model

// CORS is the step that answers preflight requests and adds Access-Control-* headers to responses.
type CORS struct {
	// Origins are in lower case: "*" alone, or any of "null", "https://shop.example:8443" and "https://*.example", where the
	// wildcard stands for one label. An empty list allows none.
	Origins []string
	// Methods, Headers and Expose are header values; "" sends none.
	Methods, Headers, Expose string
	Credentials              bool
	MaxAge                   int // seconds
	// Strict follows Gateway API instead of ingress-nginx: a wildcard stands for any number of labels, or for a whole host; with
	// Credentials, each "*" is spelled out; only real preflight requests are answered; and the peer's own CORS headers are removed.
	Strict bool `json:",omitzero"`
}

// Kind implements Step.
func (CORS) Kind() string { return "cors" }

func (CORS) optional() {}
