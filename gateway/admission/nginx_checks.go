package admission

import (
	"context"
	"errors"
	"regexp/syntax"
	"slices"

	"headgate/gateway/compose"
	"headgate/gateway/model"
)

// Some mistakes can only be found by nginx itself, such as the invalid regular expression "/(a" or an unknown cipher.

const (
	regexesUnchecked  = "regular expressions were only checked for unbalanced brackets, because no proxy compiled them"
	settingsUnchecked = "settings of nginx, such as cipher lists, were not checked with nginx -t"
)

var errNoProxy = errors.New("there is no proxy")

// If checkNewRegexes returns true, the caller must build again.
func (v *Validator) checkNewRegexes(ctx context.Context, build *compose.Result, verdict *Verdict) bool {
	if len(build.UnvalidatedRegexes) == 0 {
		return false
	}
	var errorByPattern map[string]string
	err := errNoProxy
	if v.config.Proxy != nil {
		errorByPattern, err = v.config.Proxy.CheckRegexes(ctx, build.UnvalidatedRegexes)
	}
	if err != nil {
		errorByPattern = GuessRegexes(build.UnvalidatedRegexes)
		v.unverifiedRegexes = append(v.unverifiedRegexes, build.UnvalidatedRegexes...)
		verdict.addUnchecked(regexesUnchecked)
	}
	v.builder.StoreRegexVerdicts(errorByPattern)
	return true
}

func (v *Validator) recheckUnverifiedRegexes(ctx context.Context) {
	if len(v.unverifiedRegexes) == 0 || v.config.Proxy == nil {
		return
	}
	if errorByPattern, err := v.config.Proxy.CheckRegexes(ctx, v.unverifiedRegexes); err == nil {
		v.builder.StoreRegexVerdicts(errorByPattern)
		v.unverifiedRegexes = nil
	}
}

// GuessRegexes checks patterns without nginx, and maps each pattern to an error message or "".
// Go's syntax differs from PCRE, which nginx uses, so it only reports unbalanced parentheses and brackets. Both dialects reject those.
func GuessRegexes(patterns []string) map[string]string {
	errorByPattern := map[string]string{}
	for _, pattern := range patterns {
		errorByPattern[pattern] = ""
		_, err := syntax.Parse(pattern, syntax.Perl)
		syntaxErr, isSyntaxError := errors.AsType[*syntax.Error](err)
		unbalanced := []syntax.ErrorCode{syntax.ErrMissingParen, syntax.ErrUnexpectedParen, syntax.ErrMissingBracket}
		if isSyntaxError && slices.Contains(unbalanced, syntaxErr.Code) {
			errorByPattern[pattern] = string(syntaxErr.Code)
		}
	}
	return errorByPattern
}

// Each item is tested only once, so the caller must pass the rejections on to v.builder.
func (v *Validator) testSettings(ctx context.Context, m *model.Model, verdict *Verdict) map[string]string {
	// untested is a reduced model for nginx to test. It gets only the new profiles and servers, and the parts of m that these may refer to.
	// Profiles must be empty rather than nil, because nil means that the list has to be derived from the routes.
	untested := &model.Model{
		Settings: m.Settings, Identities: m.Identities, FastCGI: m.FastCGI, Profiles: []model.Profile{},
		HostTLS: model.HostTLS{Hosts: m.HostTLS.Hosts},
	}
	for _, p := range m.Profiles {
		if !v.testedProfiles[p] && !isDefaultVariant(p, m.Settings.DefaultProfile) {
			untested.Profiles = append(untested.Profiles, p)
		}
	}
	for _, s := range m.HostTLS.Servers {
		if !v.testedServers[s.ID] {
			untested.HostTLS.Servers = append(untested.HostTLS.Servers, s)
		}
	}
	if len(untested.Profiles)+len(untested.HostTLS.Servers) == 0 {
		return nil
	}
	var refused map[string]string
	err := errNoProxy
	if v.config.Proxy != nil {
		refused, err = v.config.Proxy.TestSettings(ctx, untested)
	}
	if err != nil {
		verdict.addUnchecked(settingsUnchecked)
		return nil
	}
	v.markTested(untested)
	return refused
}

// isDefaultVariant reports whether a profile differs from the default only in fields for which nginx accepts every value, as those of a
// plain route of Gateway API do.
func isDefaultVariant(p, defaultProfile model.Profile) bool {
	refusable := func(p model.Profile) model.Profile {
		p.BodyClass, p.BodyBuffer, p.BodyMinutes, p.RequestUnbuffered = "", 0, 0, false
		p.Steps, p.Filters, p.BodyFilter, p.Tuning.Headers = false, false, false, false
		p.Protocol, p.RetryOn, p.Supervised, p.Calls = "", 0, false, false
		p.BufferSize = p.BufferKiB()
		return p
	}
	return refusable(p) == refusable(defaultProfile)
}

func (v *Validator) markTested(m *model.Model) {
	for _, p := range m.Profiles {
		v.testedProfiles[p] = true
	}
	for _, s := range m.HostTLS.Servers {
		v.testedServers[s.ID] = true
	}
}
