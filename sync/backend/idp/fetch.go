package idp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/gateway/filter/authenticate/provider"
	"headgate/gateway/jwk"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
)

const (
	// fetchTimeout limits the total time for discovery and for fetching the keys.
	fetchTimeout = 10 * time.Second
	// maxResponseBytes equals the limit that the nginx workers apply to their own requests.
	maxResponseBytes = 256 << 10
	maxRedirects     = 3
	// Keys are refreshed after the max-age of their Cache-Control header, clamped to this range.
	minLifetime, maxLifetime = 10 * time.Second, 5 * time.Minute
)

type fetchAttempt struct {
	cache    *Cache
	settings *provider.Fetch
	// origins lists the servers, such as https://login.example.com, that this attempt has needed so far. The daemon resolves the hostnames
	// of only these servers, so run returns the list even after a failure.
	origins []string
}

// After a failure, only origins is meaningful.
type fetchResult struct {
	endpoints  snapshot.ProviderEndpoints
	keys       []jwk.Key
	excessKeys int
	lifetime   time.Duration // time until the next refresh
	origins    []string
}

// document is a response with status 200, and its final URL after redirects.
type document struct {
	url    string
	header http.Header
	body   []byte
}

// The errors of run are shown to the users who configure the provider. So they do not quote response bodies, and they stay the same while a
// failure lasts.
func (a *fetchAttempt) run(ctx context.Context) (result fetchResult, err error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	defer func() { result.origins = a.origins }()
	result.endpoints.JWKS = a.settings.KeysURL
	if result.endpoints.JWKS == "" {
		result.endpoints, err = a.discover(ctx)
		if err != nil {
			return result, err
		}
	}
	keySet, err := a.get(ctx, result.endpoints.JWKS)
	if err != nil {
		return result, err
	}
	result.keys, result.excessKeys, err = jwk.FromProviderSet(keySet.body)
	if err != nil {
		return result, errorAtURL(keySet.url, err)
	}
	result.endpoints.JWKS = keySet.url
	result.lifetime = cacheLifetime(keySet.header)
	return result, nil
}

// metadata is the provider's discovery document (OpenID Connect Discovery, section 4.2).
type metadata struct {
	Issuer        string   `json:"issuer"`
	JWKSURI       string   `json:"jwks_uri"`
	Authorization string   `json:"authorization_endpoint"`
	Token         string   `json:"token_endpoint"`
	UserInfo      string   `json:"userinfo_endpoint"`
	Revocation    string   `json:"revocation_endpoint"`
	EndSession    string   `json:"end_session_endpoint"`
	AuthMethods   []string `json:"token_endpoint_auth_methods_supported"`
	Scopes        []string `json:"scopes_supported"`
}

func (a *fetchAttempt) discover(ctx context.Context) (endpoints snapshot.ProviderEndpoints, err error) {
	discoveryDoc, err := a.get(ctx, strings.TrimSuffix(a.settings.Issuer, "/")+"/.well-known/openid-configuration")
	if err != nil {
		return endpoints, err
	}
	var discovered metadata
	parseErr := json.Unmarshal(discoveryDoc.body, &discovered)
	if parseErr != nil || discovered.Issuer == "" {
		return endpoints, errorAtURL(discoveryDoc.url, errors.New("it is not the metadata of an OpenID provider"))
	}
	if discovered.Issuer != a.settings.Issuer {
		return endpoints, errorAtURL(discoveryDoc.url,
			fmt.Errorf("the provider reports its issuer as %s; set issuer to exactly that value", problem.Quote(discovered.Issuer)))
	}
	var firstURLErr error
	requireURL := func(name, url string) string {
		if _, cause := parseReferencedURL(discoveryDoc.url, url); cause != nil && firstURLErr == nil {
			firstURLErr = errorAtURL(discoveryDoc.url, fmt.Errorf("its %s cannot be used: %w", name, cause))
		}
		return url
	}
	validOrEmpty := func(url string) string {
		if _, cause := parseReferencedURL(discoveryDoc.url, url); cause != nil {
			return ""
		}
		return url
	}
	endpoints.JWKS = requireURL("jwks_uri", discovered.JWKSURI)
	if a.settings.Login {
		endpoints.Authorization = requireURL("authorization_endpoint", discovered.Authorization)
		endpoints.Token = requireURL("token_endpoint", discovered.Token)
		endpoints.UserInfo = validOrEmpty(discovered.UserInfo)
		endpoints.Revocation = validOrEmpty(discovered.Revocation)
		endpoints.EndSession = validOrEmpty(discovered.EndSession)
		endpoints.SupportsOfflineAccess = slices.Contains(discovered.Scopes, "offline_access")
		for _, method := range []string{"client_secret_basic", "client_secret_post", "client_secret_jwt", "private_key_jwt", "none"} {
			if slices.Contains(discovered.AuthMethods, method) {
				endpoints.AuthMethods = append(endpoints.AuthMethods, method)
			}
		}
	}
	return endpoints, firstURLErr
}

func parseReferencedURL(referrer, target string) (provider.URL, error) {
	u, err := provider.ParseURL(target)
	if target == "" {
		return u, errors.New("it is missing")
	}
	if err != nil {
		return u, err
	}
	referrerUsesTLS := strings.HasPrefix(strings.ToLower(referrer), "https:")
	if referrerUsesTLS && !u.Server.TLS {
		return u, errors.New("it leads from https to http")
	}
	return u, nil
}

func (a *fetchAttempt) get(ctx context.Context, url string) (document, error) {
	referrer := url // The first request has no referrer. Using the URL itself makes the check for a downgrade pass.
	for range maxRedirects + 1 {
		u, err := parseReferencedURL(referrer, url)
		if err != nil {
			return document{}, errorAtURL(referrer, fmt.Errorf("its redirect cannot be followed: %w", err))
		}
		found, redirectURL, err := a.getOnce(ctx, url, u)
		if err != nil {
			return document{}, errorAtURL(url, err)
		}
		if redirectURL == "" {
			return found, nil
		}
		referrer = url
		url = redirectURL
	}
	return document{}, errorAtURL(referrer, fmt.Errorf("it is redirected more than %d times", maxRedirects))
}

func (a *fetchAttempt) getOnce(ctx context.Context, url string, u provider.URL) (_ document, redirectURL string, err error) {
	transport, err := a.newTransport(ctx, u)
	if err != nil {
		return document{}, "", err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return document{}, "", sanitizeError(err)
	}
	request.Header = http.Header{"Accept": {"application/json"}, "User-Agent": {"headgate"}}
	// With the setting internalURL, a request for https://login.example.com may really go to http://keycloak.auth.svc. Many providers
	// derive their issuer URL from the request. Tell them the public scheme, or they report an issuer with http://, which does not match.
	if a.settings.IsInternal(u) {
		request.Header.Set("X-Forwarded-Proto", "https")
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return document{}, "", sanitizeError(err)
	}
	defer response.Body.Close()
	if to, err := response.Location(); err == nil && response.StatusCode/100 == 3 {
		return document{}, to.String(), nil
	}
	if response.StatusCode != http.StatusOK {
		return document{}, "", fmt.Errorf("it answers with status %d", response.StatusCode)
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, maxResponseBytes+1))
	switch {
	case err != nil:
		return document{}, "", sanitizeError(err)
	case len(body) > maxResponseBytes:
		return document{}, "", fmt.Errorf("its answer is larger than %d KiB", maxResponseBytes>>10)
	}
	return document{url, response.Header, body}, "", nil
}

// errorAtURL omits the query, which may contain a token.
func errorAtURL(url string, cause error) error {
	url, _, _ = strings.Cut(url, "?")
	return fmt.Errorf("%.200s: %w", url, cause)
}

var maxAgePattern = lazyregexp.New(`(?i)(?:^|[ ,])max-age=([0-9]{1,9})`)

func cacheLifetime(h http.Header) time.Duration {
	found := maxAgePattern.FindStringSubmatch(h.Get("Cache-Control"))
	if found == nil {
		return maxLifetime
	}
	seconds, _ := strconv.Atoi(found[1]) // it has at most nine digits
	return min(max(time.Duration(seconds)*time.Second, minLifetime), maxLifetime)
}
