package howto

import (
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"
)

type anubisRule struct {
	Action  string            `json:"action"`
	Path    string            `json:"path_regex"`
	Headers map[string]string `json:"headers_regex"`
}

func (rule anubisRule) allows(r *http.Request) bool {
	matches := regexp.MustCompile(rule.Path).MatchString(r.Header.Get("X-Original-URI"))
	for name, pattern := range rule.Headers {
		matches = matches && regexp.MustCompile(pattern).MatchString(r.Header.Get(name))
	}
	return rule.Action == "ALLOW" && matches
}

// startAnubisMock stands in for Anubis 1.29 without a target. It follows the ALLOW rules of the guide's policy. Of the default rules, it
// has the two that challenge a browser's name and the header CDN-Loop. Its challenge is solved by asking for it.
func (h *host) startAnubisMock() {
	const pass = "anubis-pass"
	mux := http.NewServeMux()
	mux.HandleFunc("/.within.website/x/cmd/anubis/api/check", func(w http.ResponseWriter, r *http.Request) {
		var policy struct {
			Bots []anubisRule `json:"bots"`
		}
		text, err := os.ReadFile(h.home + "/anubis-policy.yaml")
		if err != nil || yaml.Unmarshal(text, &policy) != nil {
			http.Error(w, "the policy is missing or invalid", http.StatusInternalServerError)
			return
		}
		isAllowed := len(r.CookiesNamed(pass)) > 0 || slices.ContainsFunc(policy.Bots, func(rule anubisRule) bool { return rule.allows(r) })
		isSuspect := strings.Contains(r.UserAgent(), "Mozilla") || r.Header.Get("CDN-Loop") != ""
		if isSuspect && !isAllowed {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	mux.HandleFunc("/.within.website/{$}", func(w http.ResponseWriter, r *http.Request) {
		http.SetCookie(w, &http.Cookie{Name: pass, Value: "1", Path: "/"})
		_, _ = fmt.Fprint(w, r.URL.Query().Get("redir"))
	})
	h.startServer(":8923", mux.ServeHTTP)
}
