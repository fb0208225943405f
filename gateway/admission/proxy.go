package admission

import (
	"context"
	"errors"
	"regexp/syntax"
	"slices"

	"headgate/gateway/compose"
	"headgate/gateway/model"
)

// What Verdict.Unchecked says.
const (
	regexesUnchecked  = "regular expressions were only checked for unbalanced brackets, because no proxy compiled them"
	settingsUnchecked = "settings of nginx, such as cipher lists, were not checked with nginx -t"
)

var errNoProxy = errors.New("there is no proxy")

// learnRegexes reports whether the Builder has learned something.
func (j *Judge) learnRegexes(ctx context.Context, r *compose.Result, v *Verdict) bool {
	if len(r.UnknownRegexes) == 0 {
		return false
	}
	verdicts := map[string]string(nil)
	err := errNoProxy
	if j.config.Proxy != nil {
		verdicts, err = j.config.Proxy.CheckRegexes(ctx, r.UnknownRegexes)
	}
	if err != nil {
		verdicts = GuessRegexes(r.UnknownRegexes)
		j.guessed = append(j.guessed, r.UnknownRegexes...)
		v.note(regexesUnchecked)
	}
	j.builder.LearnRegexes(verdicts)
	return true
}

// replaceGuesses asks the proxy again about the patterns for which it did not answer.
func (j *Judge) replaceGuesses(ctx context.Context) {
	if len(j.guessed) == 0 || j.config.Proxy == nil {
		return
	}
	if verdicts, err := j.config.Proxy.CheckRegexes(ctx, j.guessed); err == nil {
		j.builder.LearnRegexes(verdicts)
		j.guessed = nil
	}
}

// GuessRegexes rejects the patterns that no PCRE accepts either. Only the proxy can judge the others.
func GuessRegexes(patterns []string) map[string]string {
	verdicts := map[string]string{}
	for _, pattern := range patterns {
		verdicts[pattern] = ""
		_, err := syntax.Parse(pattern, syntax.Perl)
		wrong, _ := errors.AsType[*syntax.Error](err)
		if wrong != nil && slices.Contains([]syntax.ErrorCode{syntax.ErrMissingParen, syntax.ErrUnexpectedParen, syntax.ErrMissingBracket}, wrong.Code) {
			verdicts[pattern] = string(wrong.Code)
		}
	}
	return verdicts
}

// testSettings has nginx check the profiles and TLS servers that it has not seen, and returns those that it refuses.
func (j *Judge) testSettings(ctx context.Context, m *model.Model, v *Verdict) map[string]string {
	suspects := &model.Model{
		Settings: m.Settings, Identities: m.Identities, FastCGI: m.FastCGI, Profiles: []model.Profile{}, HostTLS: model.HostTLS{Hosts: m.HostTLS.Hosts},
	}
	for _, p := range m.Profiles {
		if !j.profiles[p] && !usual(p, m.Settings.DefaultProfile) {
			suspects.Profiles = append(suspects.Profiles, p)
		}
	}
	for _, s := range m.HostTLS.Servers {
		if !j.servers[s.ID] {
			suspects.HostTLS.Servers = append(suspects.HostTLS.Servers, s)
		}
	}
	if len(suspects.Profiles)+len(suspects.HostTLS.Servers) == 0 {
		return nil
	}
	refused := map[string]string(nil)
	err := errNoProxy
	if j.config.Proxy != nil {
		refused, err = j.config.Proxy.Refused(ctx, suspects)
	}
	if err != nil {
		v.note(settingsUnchecked)
		return nil
	}
	j.noteKnown(suspects)
	return refused
}

// usual reports whether a profile differs from the default only in what headgate chooses from fixed values.
func usual(p, standard model.Profile) bool {
	p.BodyClass = standard.BodyClass
	p.Steps = standard.Steps
	return p == standard
}

func (j *Judge) noteKnown(m *model.Model) {
	for _, p := range m.Profiles {
		j.profiles[p] = true
	}
	for _, s := range m.HostTLS.Servers {
		j.servers[s.ID] = true
	}
}
