package luastate

import (
	"cmp"
	"strings"

	"headgate/gateway/model"
)

// encodeAuth writes {"any", "byAddress", "password": {"digest", "realm", "users", "namespace"}, "external": {…}}.
func encodeAuth(j *jsonWriter, a model.Auth) {
	j.field("any").bool(a.Any)
	j.field("byAddress").bool(a.ByAddress)
	if p := a.Password; p != nil {
		j.field("password").object(func() {
			j.field("digest").bool(p.Digest)
			j.field("realm").text(p.Realm)
			j.field(fieldUsers).text(usersName + string(p.Users))
			j.field("namespace").text(p.Namespace)
		})
	}
	if a.External != nil {
		j.field("external").object(func() { encodeExternalAuth(j, a.External) })
	}
}

func encodeExternalAuth(j *jsonWriter, e *model.ExternalAuth) {
	j.nonEmpty("upstream", string(e.Server.Upstream))
	j.field("tls").bool(e.Server.TLS)
	j.nonEmpty("host", e.Server.Host)
	j.field("target").text(string(e.Server.Target))
	j.field("method").text(e.Method)
	j.field("timeoutMs").number(e.Timeout.Milliseconds())
	j.field("headers").array(len(e.Headers), func(i int) {
		pair := []string{e.Headers[i].Name, string(e.Headers[i].Value)}
		j.array(len(pair), func(k int) { j.text(pair[k]) })
	})
	j.field("copied").array(len(e.ResponseHeaders), func(i int) { j.text(e.ResponseHeaders[i]) })
	if len(e.KeptHeaders) > 0 {
		j.field("kept").array(len(e.KeptHeaders), func(i int) { j.text(e.KeptHeaders[i]) })
	}
	j.nonEmpty("signIn", string(e.SignIn))
	j.field("alwaysCookie").bool(e.AlwaysSetCookie)
	if k := e.Keepalive; k.Connections > 0 {
		j.field("keepalive").numbers([]int64{int64(k.Connections), int64(k.Requests), k.Idle.Milliseconds()})
	}
	if c := e.Cache; c.Key != "" {
		j.field("cache").object(func() {
			j.field(fieldKey).text(string(c.Key))
			j.field("scope").text(c.Scope)
			j.field("times").array(len(c.Times), func(i int) { j.numbers([]int64{int64(c.Times[i].Status), c.Times[i].For.Milliseconds()}) })
		})
	}
}

func describeAuth(f fields, _ References) settingList {
	w := settingList{}.add("satisfy", either(f, "any", "any", "all"), "all")
	w = w.add("listed clients skip authentication", onOff(read[bool](f, "byAddress")), "off")
	if p := read[fields](f, "password"); p != nil {
		w = w.add("auth-type", either(p, "digest", "digest", "basic"), "")
		w = w.add("auth-realm", read[string](p, "realm"), "")
		w = w.secret("auth-secret", redactedPrefix+read[string](p, "namespace")+read[string](p, fieldUsers))
	}
	if e := read[fields](f, "external"); e != nil {
		w = append(w, describeExternalAuth(e)...)
	}
	return w
}

func describeExternalAuth(e fields) settingList {
	w := settingList{}.add("auth-url", either(e, "tls", "https://", "http://")+or(e, "host", model.HostOfRequest)+read[string](e, "target"), "")
	w = w.derived("upstream of auth-url", or(e, "upstream", "this gateway"))
	w = w.derived("time-out of auth-url", milliseconds(read[int64](e, "timeoutMs")))
	w = w.add("auth-method", read[string](e, "method"), "GET")
	w = w.secret("headers for auth-url", redactedPrefix+Hash(e["headers"])) // they may hold a token
	w = w.add("auth-response-headers", strings.Join(read[[]string](e, "copied"), ", "), "")
	w = w.derived("headers for auth_request_set", strings.Join(read[[]string](e, "kept"), ", "))
	w = w.add("auth-signin", read[string](e, "signIn"), "")
	w = w.add("auth-always-set-cookie", either(e, "alwaysCookie", "true", "false"), "false")
	keepalive := read[[]int64](e, "keepalive")
	w = w.add("auth-keepalive", number(at(keepalive, 0), "0"), "32")
	w = w.add("auth-keepalive-requests", number(at(keepalive, 1), "1000"), "1000")
	w = w.add("auth-keepalive-timeout", milliseconds(cmp.Or(at(keepalive, 2), 60_000)), "60s")
	cache := read[fields](e, "cache")
	var times []string
	for _, t := range read[[][]int64](cache, "times") {
		times = append(times, number(at(t, 0), "any")+" "+milliseconds(at(t, 1)))
	}
	w = w.add("auth-cache-key", read[string](cache, fieldKey), "")
	w = w.add("auth-cache-duration", strings.Join(times, ", "), "")
	return w.derived("cache of auth-url", read[string](cache, "scope"))
}

// either gives one of two words for a boolean field.
func either(f fields, name, yes, no string) string {
	if read[bool](f, name) {
		return yes
	}
	return no
}
