package idp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/gateway/filter/authenticate/provider"
	"headgate/gateway/jwk"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

const (
	// fetchTimeout limits the total time for discovery and for fetching the keys.
	fetchTimeout = 10 * time.Second
	// maxResponseBytes equals the limit that the nginx workers apply to their own requests.
	maxAnswerBytes = 256 << 10
	maxRedirects   = 3
	// Keys are refreshed after the max-age of their Cache-Control header, clamped to this range.
	minLifetime, maxLifetime = 10 * time.Second, 5 * time.Minute
)

// fetchAttempt is one attempt to fetch an identity provider's OpenID metadata and signing keys.
type attempt struct {
	keeper  *Keeper
	fetch   *provider.Fetch
	origins []string // the servers that this attempt has needed so far
}

// fetchResult is the outcome of an attempt. After a failure, only origins is meaningful.
type result struct {
	endpoints snapshot.ProviderEndpoints
	keys      []jwk.Key
	lifetime  time.Duration // time until the next refresh
	origins   []string
}

// document is a response with status 200, and its final URL after redirects.
type document struct {
	url    string
	header http.Header
	body   []byte
}

// run fetches the keys, after discovering their URL if none is configured. Its errors are shown to the authors of policies, so they do
// not quote response bodies, and they stay the same while a failure lasts.
func (a *attempt) run(ctx context.Context) (r result, err error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	defer func() { r.origins = a.origins }()
	if r.endpoints.Keys = a.fetch.KeysURL; r.endpoints.Keys == "" {
		if r.endpoints, err = a.discover(ctx); err != nil {
			return r, err
		}
	}
	set, err := a.get(ctx, r.endpoints.Keys)
	if err != nil {
		return r, err
	}
	if r.keys, err = jwk.Published(set.body); err != nil {
		return r, failed(set.url, err)
	}
	r.endpoints.Keys, r.lifetime = set.url, lifetime(set.header)
	return r, nil
}

// metadata is the provider's discovery document (OpenID Connect Discovery, section 4.2).
type metadata struct {
	Issuer        string   `json:"issuer"`
	Keys          string   `json:"jwks_uri"`
	Authorization string   `json:"authorization_endpoint"`
	Token         string   `json:"token_endpoint"`
	UserInfo      string   `json:"userinfo_endpoint"`
	Revocation    string   `json:"revocation_endpoint"`
	EndSession    string   `json:"end_session_endpoint"`
	AuthMethods   []string `json:"token_endpoint_auth_methods_supported"`
	Scopes        []string `json:"scopes_supported"`
}

// discover fetches and validates the discovery document. It reads the endpoints for a browser login only if the policy uses one.
func (a *attempt) discover(ctx context.Context) (at snapshot.ProviderEndpoints, err error) {
	found, err := a.get(ctx, strings.TrimSuffix(a.fetch.Issuer, "/")+"/.well-known/openid-configuration")
	if err != nil {
		return at, err
	}
	var m metadata
	if json.Unmarshal(found.body, &m) != nil || m.Issuer == "" {
		return at, failed(found.url, errors.New("it is not the metadata of an OpenID provider"))
	}
	if m.Issuer != a.fetch.Issuer {
		return at, failed(found.url, fmt.Errorf("the provider calls itself %s; write exactly that as issuer", problem.Quote(m.Issuer)))
	}
	required := func(name, url string) string {
		if _, why := follow(found.url, url); why != nil && err == nil {
			err = failed(found.url, fmt.Errorf("its %s cannot be used: %w", name, why))
		}
		return url
	}
	optional := func(url string) string {
		if _, why := follow(found.url, url); why != nil {
			return ""
		}
		return url
	}
	if at.Keys = required("jwks_uri", m.Keys); a.fetch.Login {
		at.Authorization, at.Token = required("authorization_endpoint", m.Authorization), required("token_endpoint", m.Token)
		at.UserInfo, at.Revocation, at.EndSession = optional(m.UserInfo), optional(m.Revocation), optional(m.EndSession)
		at.Offline = slices.Contains(m.Scopes, "offline_access")
		for _, method := range []string{"client_secret_basic", "client_secret_post", "client_secret_jwt", "private_key_jwt", "none"} {
			if slices.Contains(m.AuthMethods, method) {
				at.AuthMethods = append(at.AuthMethods, method)
			}
		}
	}
	return at, err
}

// parseReferencedURL parses the URL to, which the response from the URL from has named. It rejects a downgrade from https to http.
func follow(from, to string) (provider.URL, error) {
	u, err := provider.ParseURL(to)
	switch {
	case to == "":
		return u, errors.New("it is missing")
	case err == nil && !u.Server.TLS && strings.HasPrefix(strings.ToLower(from), "https:"):
		return u, errors.New("it leads from https to http")
	}
	return u, err
}

// get fetches a URL, following up to maxRedirects redirects.
func (a *attempt) get(ctx context.Context, url string) (document, error) {
	from := url
	for range maxRedirects + 1 {
		u, err := follow(from, url)
		if err != nil {
			return document{}, failed(from, fmt.Errorf("its redirect cannot be followed: %w", err))
		}
		found, next, err := a.ask(ctx, url, u)
		if err != nil {
			return document{}, failed(url, err)
		}
		if next == "" {
			return found, nil
		}
		from = url
		url = next
	}
	return document{}, failed(from, fmt.Errorf("it is redirected more than %d times", maxRedirects))
}

// getOnce sends one request. It returns either the document, or the target of a redirect in next.
func (a *attempt) ask(ctx context.Context, url string, u provider.URL) (_ document, next string, err error) {
	transport, err := a.transport(ctx, u)
	if err != nil {
		return document{}, "", err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return document{}, "", plain(err)
	}
	request.Header = http.Header{"Accept": {"application/json"}, "User-Agent": {"headgate"}}
	if a.fetch.IsInternal(u) { // many providers build their issuer from Host and this header
		request.Header.Set("X-Forwarded-Proto", "https")
	}
	answer, err := transport.RoundTrip(request)
	if err != nil {
		return document{}, "", plain(err)
	}
	defer answer.Body.Close()
	if to, err := answer.Location(); err == nil && answer.StatusCode/100 == 3 {
		return document{}, to.String(), nil
	}
	if answer.StatusCode != http.StatusOK {
		return document{}, "", fmt.Errorf("it answers with status %d", answer.StatusCode)
	}
	body, err := io.ReadAll(io.LimitReader(answer.Body, maxAnswerBytes+1))
	switch {
	case err != nil:
		return document{}, "", plain(err)
	case len(body) > maxAnswerBytes:
		return document{}, "", fmt.Errorf("its answer is larger than %d KiB", maxAnswerBytes>>10)
	}
	return document{url, answer.Header, body}, "", nil
}

// errorAtURL prefixes an error with a URL. It omits the query, which may contain a token.
func failed(url string, why error) error {
	url, _, _ = strings.Cut(url, "?")
	return fmt.Errorf("%.200s: %w", url, why)
}

var maxAge = regexp.MustCompile(`(?i)(?:^|[ ,])max-age=([0-9]{1,9})`)

func lifetime(h http.Header) time.Duration {
	found := maxAge.FindStringSubmatch(h.Get("Cache-Control"))
	if found == nil {
		return maxLifetime
	}
	seconds, _ := strconv.Atoi(found[1]) // it has at most nine digits
	return min(max(time.Duration(seconds)*time.Second, minLifetime), maxLifetime)
}
