package policy_test

import (
	"cmp"
	"fmt"
	"net/http"
	"strconv"
	"testing"

	"headgate/test/kit/product"
)

// respondWithStatusIn returns a handler whose status is that in a header of the request, and which sets the given pairs of headers.
func respondWithStatusIn(header string, pairs ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		for i := 0; i < len(pairs); i += 2 {
			w.Header().Add(pairs[i], pairs[i+1])
		}
		status, _ := strconv.Atoi(cmp.Or(r.Header.Get(header), "200")) // the tests send numbers
		w.WriteHeader(status)
	}
}

// A server that renews a session has spent the old cookie's refresh token. The user is logged out unless the new cookie arrives.
func TestARenewedLoginArrivesWithEveryStatus(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.startBackend("auth", respondWithStatusIn("Verdict", "Set-Cookie", "session=renewed", "X-Auth-Request-User", "ann"))
	s.startBackend("web", respondWithStatusIn("Answer",
		"Cache-Control", "Public, s-maxage=600", "Cache-Control", "max-age=60", "CDN-Cache-Control", "max-age=600"))
	url := s.serviceURL("auth")
	s.applyPolicy("login", `authenticate: [{external: {url: "`+url+`"}}]`)
	s.applyPolicy("relayed", `authenticate: [{external: {url: "`+url+`", style: forward-auth}}]`)
	s.applyPolicy("staff", `authenticate: [{external: {url: "`+url+`"}}], allow: [{claims: {sub: [bob]}}]`)
	for _, name := range []string{"login", "relayed", "staff"} {
		s.applyIngress(name, "/"+name, name)
	}
	s.applyIngress("annotated", "/annotated", "", "auth-url", url, "auth-always-set-cookie", "true")
	s.applyIngress("open", "/open", "")

	expect := func(path, header string, status int, cookie, control string) {
		t.Helper()
		var got http.Header
		s.eventually(func() error {
			response := s.send(get(path, header))
			got = response.Header
			if response.Status != status {
				return fmt.Errorf("%s with %s: %+v, want status %d", path, header, response, status)
			}
			return nil
		})
		if len(got.Values("Set-Cookie")) > 1 || got.Get("Set-Cookie") != cookie || got.Get("Cache-Control") != control ||
			cookie != "" && got.Get("CDN-Cache-Control") != "" {
			t.Errorf("%s with %s: want the cookie %q and Cache-Control %q, got %v", path, header, cookie, control, got)
		}
	}
	const renewed = "session=renewed"
	for _, path := range []string{"/login", "/relayed", "/annotated"} {
		for _, status := range []int{200, 404, 422, 500} {
			expect(path, "Answer: "+strconv.Itoa(status), status, renewed, "private, max-age=60")
		}
		expect(path, "Verdict: 403", 403, renewed, "private")
	}
	expect("/staff", "Answer: 200", 403, renewed, "private")
	expect("/login", "Verdict: 401", 401, "", "")
	expect("/open", "Answer: 200", 200, "", "Public, s-maxage=600")

	s.apply("service-web", product.Service{Name: "web"}.At())
	expect("/login", "Answer: 200", 503, renewed, "private")
}
