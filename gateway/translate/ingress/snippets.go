package ingress

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/basicauth"
	"headgate/gateway/filter/errorpages"
	"headgate/gateway/filter/forwardauth"
	snippetfilter "headgate/gateway/filter/snippet"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snippet"
)

// snippetsOf returns the snippet annotations of the original Ingress. A snippet is raw nginx configuration, as in ingress-nginx.
// headgate never pastes it into nginx.conf, but translates it into settings and rules.
// The result also carries the "typed" annotations, which are headgate's structured replacements for common snippets.
func (in *parser) snippetsOf() snippet.Ingress {
	all, prefix := ingressOf(in.Claim).Annotations, in.reader.annotations.Prefix()
	return snippet.Ingress{
		Server: all[prefix+snippet.Server], Configuration: all[prefix+snippet.Configuration], ModSecurity: all[prefix+snippet.ModSecurity],
		Annotations: all,
	}
}

// restrictsBySnippet reports whether the Ingress's snippets may restrict access. It is used for canaries, whose snippets are not applied.
func (in *parser) restrictsBySnippet() bool {
	result := new(snippet.Translator).Translate(in.snippetsOf())
	return result != nil && (result.Rules.Restricts || slices.ContainsFunc(result.Findings, func(f snippet.Finding) bool { return f.Closes }))
}

// translateSnippets translates the snippets. Directives that equal an annotation are merged into in.values.
// The remaining rules are kept in in.snippets, for addSnippets.
func (in *parser) translateSnippets() {
	if in.isCanary {
		return
	}
	v := &in.values
	src := in.snippetsOf()
	src.Ignore = in.reader.IgnoreSnippets
	src.AllowedHeaders = in.reader.TypedResponseHeaders
	src.Paths = in.literalPaths()
	src.GRPC = v.Proxying != nil && (v.Proxying.Protocol == model.ProtocolGRPC || v.Proxying.Protocol == model.ProtocolGRPCS)
	server := forwardauth.ServerOf(v)
	src.AuthURL = server != nil
	src.ErrorPages = annotations.Get[errorpages.Filter](v).Statuses != "" || src.AuthURL && server.SignIn != ""
	src.Allowlist = in.annotated("allowlist-source-range") || in.annotated("whitelist-source-range")
	src.PeerSecret = v.PeerTLS != nil && v.PeerTLS.Secret != ""
	src.Firewall = annotations.Get[model.Firewall](v).Enabled
	if in.snippets = in.reader.snippets.Translate(src); in.snippets == nil {
		return
	}
	for _, f := range in.snippets.Findings {
		in.noteFinding(f)
	}
	for _, s := range in.snippets.Settings {
		in.applySetting(s)
	}
	firewall := annotations.Get[model.Firewall](v)
	firewall.Enabled = firewall.Enabled && in.snippets.Engine != "off"
	firewall.CoreRules = firewall.CoreRules || in.snippets.CoreRules
	if in.snippets.Engine == "on" {
		firewall.Block = true
		in.Guards += " blocking" // Guards is a fingerprint of all access checks of the Ingress
	}
	annotations.Put(v, firewall)
}

func (in *parser) annotated(name string) bool {
	return ingressOf(in.Claim).Annotations[in.reader.annotations.Prefix()+name] != ""
}

// literalPaths lists the paths of an Ingress that has snippets. It returns nil if the list would be incomplete,
// because the Ingress has a default backend or a path that may be a regular expression.
func (in *parser) literalPaths() []string {
	if !in.annotated(snippet.Server) && !in.annotated(snippet.Configuration) || in.src.Spec.DefaultBackend != nil {
		return nil
	}
	var paths []string
	for _, rule := range in.src.Spec.Rules {
		for i := 0; rule.HTTP != nil && i < len(rule.HTTP.Paths); i++ {
			m := claim.Match{Value: rule.HTTP.Paths[i].Path}
			if !m.Plain() {
				return nil
			}
			paths = append(paths, m.Value)
		}
	}
	return paths
}

func (in *parser) fullName(source string) string {
	if strings.HasPrefix(source, snippet.TypedPrefix) {
		return source
	}
	return in.reader.annotations.Prefix() + source
}

// noteFinding reports a finding of the snippet translator as a problem or a warning. If f.Closes is set, the Ingress fails closed.
func (in *parser) noteFinding(f snippet.Finding) {
	field := annotations.Field(in.fullName(f.Source))
	message := "annotation " + in.fullName(f.Source) + ": " + f.Message
	if f.Global {
		field = ""
		message = "the administrator's " + f.Source + ": " + f.Message
	}
	switch {
	case f.Invalid:
		in.refuse(field, message)
	case f.Closes:
		in.note(in.Problem(field, problem.Unsupported, message))
	case f.Remark:
		in.note(in.Warning(field, problem.DoubtfulInput, message))
	default:
		in.note(in.Warning(field, problem.Unsupported, message))
	}
	if f.Closes {
		in.Withheld = cmp.Or(in.Withheld, message)
	}
}

// applySetting applies a directive that is equivalent to an annotation. If the Ingress also has that annotation,
// the annotation wins, except for proxy-ssl-verify.
func (in *parser) applySetting(s snippet.Setting) {
	f := snippet.Finding{Source: s.Source, Global: s.Global}
	if in.annotated(s.Annotation) && s.Annotation != proxySSLVerify {
		if !s.Global {
			f.Remark = true
			f.Message = fmt.Sprintf("directive %q has no effect beside the annotation %s; keep one of them", s.Directive, s.Annotation)
			in.noteFinding(f)
		}
		return
	}
	var ofHost bool
	if s.Annotation == "proxy-ssl-name" {
		s.Value, ofHost = in.peerName(s.Value)
	}
	if err := in.reader.annotations.Set(s.Annotation, s.Value, &in.values); err != nil {
		f.Message = fmt.Sprintf("directive %q: %v; until then the paths are served without it", s.Directive, err)
		if s.Required {
			f.Closes = true
			f.Message = fmt.Sprintf("directive %q: %v; until then the paths return 503, because the snippet may restrict access", s.Directive, err)
		}
		in.noteFinding(f)
		return
	}
	if t := in.values.PeerTLS; strings.HasPrefix(s.Annotation, "proxy-ssl-") {
		t.WithoutSecret = true
		t.NameOfHost = t.NameOfHost || ofHost
	}
	if ofHost {
		s.Summary = s.Summary[:strings.LastIndex(s.Summary, " ")+1] + s.Value + " (the host of each rule)"
	}
	if rules := &in.snippets.Rules; !slices.Contains(rules.Summary, s.Summary) {
		rules.Summary = append(rules.Summary, s.Summary)
	}
}

// peerName resolves a variable such as "$host" in proxy_ssl_name to the first host of the Ingress. That works only if every rule has
// a fixed host name, because each backend server name needs its own connection pool. Otherwise the value is returned unchanged.
func (in *parser) peerName(value string) (name string, ofHost bool) {
	rules := in.src.Spec.Rules
	ofHost = len(rules) > 0 && slices.Contains([]string{"$host", "$http_host", "$best_http_host", "$server_name", "$ssl_server_name"}, value)
	for _, rule := range rules {
		ofHost = ofHost && rule.Host != "" && rule.Host[0] != '*'
	}
	if !ofHost {
		return value, false
	}
	return rules[0].Host, true
}

// addSnippets adds the filter that runs the snippets' rules. Call it after all other filters have been added.
func (in *parser) addSnippets() {
	s := in.snippets
	if s == nil || len(s.Rules.Summary) == 0 && !s.Rules.Routes {
		return
	}
	outer := &s.Rules.Program.HTTP
	outer.RateStatus = cmp.Or(outer.RateStatus, in.reader.LimitRateStatus)
	outer.InFlightStatus = cmp.Or(outer.InFlightStatus, in.reader.LimitInFlightStatus)
	f := snippetfilter.New(s)
	if s.HostWide {
		f.HostWide = annotations.Field(in.fullName(snippet.Server))
	}
	if filter.Add(in.filters, f); f.Restricts {
		in.filters.Checks = append(in.filters.Checks, f)
	}
	// The rules also count as an access check if they can bypass other checks, by sending a response or through "satisfy any".
	if s.Rules.Restricts || in.Guards != "" && (s.Rules.Routes || basicauth.SatisfiesAny(&in.values)) {
		guard := " rules " + f.ID
		in.Guards += guard
		if s.Rules.Restricts && !s.MaySelectClients {
			in.BanGuards = guard
		}
	}
	for _, text := range slices.Sorted(maps.Keys(s.Patterns)) {
		pattern := claim.Pattern{Text: text}
		if source := s.Patterns[text]; source != "" {
			pattern.Field = annotations.Field(in.fullName(source))
		}
		in.Patterns = append(in.Patterns, pattern)
	}
	if auth, _ := model.FilterOf[basicauth.Filter](in.filters.List); auth.External != nil {
		auth.External.Kept = s.AuthHeaders
		in.filters.Bytes += len(filter.Encode(s.AuthHeaders))
	}
}
