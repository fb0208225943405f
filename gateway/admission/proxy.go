package admission

import (
	"context"
	"errors"
	"regexp/syntax"
	"slices"

	"headgate/gateway/compose"
	"headgate/gateway/model"
)

// These messages go into Verdict.Unchecked when a check is skipped because nginx (the proxy) is unavailable.
const (
	regexesUnchecked  = "regular expressions were only checked for unbalanced brackets, because no proxy compiled them"
	settingsUnchecked = "settings of nginx, such as cipher lists, were not checked with nginx -t"
)

var errNoProxy = errors.New("there is no proxy")

// checkNewRegexes has nginx compile the regular expressions that the build saw for the first time, and passes the results to the
// Builder. If nginx is unavailable, it falls back to GuessRegexes. It returns true if there were any, so the caller must build again.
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

// recheckUnverifiedRegexes has nginx compile the patterns that were only checked by GuessRegexes while nginx was unavailable.
func (j *Judge) replaceGuesses(ctx context.Context) {
	if len(j.guessed) == 0 || j.config.Proxy == nil {
		return
	}
	if verdicts, err := j.config.Proxy.CheckRegexes(ctx, j.guessed); err == nil {
		j.builder.LearnRegexes(verdicts)
		j.guessed = nil
	}
}

// GuessRegexes checks patterns without nginx, and maps each pattern to an error message or "".
// Go's syntax differs from PCRE, which nginx uses, so it only reports unbalanced parentheses and brackets. Both reject those.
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

// testSettings has nginx test the model's new profiles (sets of nginx proxy settings) and TLS server blocks.
// It returns the error message for each rejected item, keyed by profile name or server ID.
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

// isDefaultVariant reports whether a profile differs from the default only in fields whose values headgate picks from a fixed set.
// Such a profile contains no new user input, so nginx need not test it.
func usual(p, standard model.Profile) bool {
	p.BodyClass = standard.BodyClass
	p.Steps = standard.Steps
	return p == standard
}

// markTested records the model's profiles and TLS server blocks, so that testSettings skips them from now on.
func (j *Judge) noteKnown(m *model.Model) {
	for _, p := range m.Profiles {
		j.profiles[p] = true
	}
	for _, s := range m.HostTLS.Servers {
		j.servers[s.ID] = true
	}
}
