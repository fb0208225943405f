package snippet

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
)

// This file translates the annotation modsecurity-snippet. It supports choosing the engine mode, enabling the OWASP Core Rule Set and
// disabling rules by ID. Custom rules are never run.

const maxSkippedRules = 200

var (
	ruleIDs = lazyregexp.New(`^([1-9]\d{0,8})(?:-([1-9]\d{0,8}))?$`)

	// The next three patterns find an action in a rule's quoted, comma-separated list, such as "id:1,phase:1,deny".

	// passingAction matches the actions that only log or relax the checks.
	passingAction = lazyregexp.New(`["',]\s*(pass|allow|ctl:rule(remove\w+|engine=(off|detectiononly)))\b`)
	// blockingAction matches the actions that can block a request, directly or by raising its anomaly score.
	blockingAction = lazyregexp.New(`["',]\s*(deny|drop|block|redirect|proxy|ctl:ruleengine=on)\b|anomaly_score\w*=\+`)
	// chainAction matches the action that makes the next SecRule a part of this rule.
	chainAction = lazyregexp.New(`["',]\s*chain\b`)

	bodyLimitOption = lazyregexp.New(`(?i)^SecRequestBody(NoFiles)?Limit(Action)?$`)
	// engineOption matches the directives that configure the engine instead of defining a rule.
	engineOption = lazyregexp.New(
		`^sec(audit|debug|status|request|response|pcre|tmp|data|upload|argument|unicode|collection|marker|ruleremove|ruleupdatetarget)`)
)

// Continued lines and chained rules become one directive.
func parseModSecurity(text string) []directive {
	var list []directive
	afterBackslash := false
	afterChain := false
	for i, line := range strings.Split(text, "\n") {
		line, endsInBackslash := strings.CutSuffix(strings.TrimSpace(line), `\`)
		words := strings.Fields(strings.ToLower(line))
		if len(words) == 0 || line[0] == '#' {
			continue
		}
		extendsChain := afterChain && words[0] == "secrule"
		if afterBackslash || extendsChain {
			previous := &list[len(list)-1]
			previous.Args = append(previous.Args, words...)
		} else {
			list = append(list, directive{Name: strings.Fields(line)[0], Args: words[1:], Line: i + 1})
		}
		// A rule that is continued with backslashes can have the action "chain" on any of its lines.
		chainOnEarlierLine := afterBackslash && afterChain
		chainOnThisLine := chainAction.MatchString("," + line) // The comma lets the pattern match an action at the start of the line.
		afterChain = chainOnEarlierLine || chainOnThisLine
		afterBackslash = endsInBackslash
	}
	return list
}

// The lines of modsecurity-snippet are independent of each other, so the paths fail closed only if an untranslated line could have blocked
// requests.
func (x *translation) readModSecurity() {
	if strings.TrimSpace(x.ingress.ModSecurity) == "" {
		return
	}
	x.currentSource = &source{name: ModSecurity}
	x.failures = nil // the failures of the other snippets have been reported already
	summaryLenBefore := len(x.Rules.Summary)
	// Translate the snippet even if snippets or ModSecurity are turned off. The result tells whether the paths are safe without it.
	x.translateModSecurityText()
	engineBlocks := x.ModSecurityEngine != "off" && x.ModSecurityEngine != "detectiononly"
	mayHaveBlocked := func(f failure) bool { return !errors.As(f.err, new(harmlessError)) }
	losesBlockingRule := engineBlocks && slices.ContainsFunc(x.failures, mayHaveBlocked)
	x.currentSource.mayRestrictAccess = losesBlockingRule

	modSecurityEnabled := x.ingress.ModSecurityEnabled
	switch {
	case x.ingress.SnippetsDisabled:
		// The whole snippet is ignored. If it has "SecRuleEngine On", that protection is lost too, and the paths fail closed.
		turnsEngineOn := modSecurityEnabled && x.ModSecurityEngine == "on"
		x.reportIfDisabled(source{name: ModSecurity, mayRestrictAccess: losesBlockingRule || turnsEngineOn})
		x.discardModSecurityResults(summaryLenBefore)
	case !modSecurityEnabled:
		if x.ModSecurityEngine != "off" { // The snippet's author expects ModSecurity to run.
			warning := warningError(`ModSecurity is off; add the annotation enable-modsecurity: "true"`)
			x.failures = append(x.failures, failure{src: x.currentSource, err: warning})
		}
		x.reportFailures()
		x.discardModSecurityResults(summaryLenBefore)
	default:
		x.reportFailures()
	}
}

func (x *translation) translateModSecurityText() {
	if err := checkText(x.ingress.ModSecurity); err != nil {
		x.failures = []failure{{src: x.currentSource, err: err}}
		return
	}
	b := block{translation: x}
	for _, d := range parseModSecurity(x.ingress.ModSecurity) {
		if err := b.translateSecDirective(d); err != nil {
			b.recordFailure(d, err)
		}
	}
}

func (x *translation) discardModSecurityResults(summaryLen int) {
	x.ModSecurityEngine = ""
	x.CoreRules = false
	x.Tuning.SkippedRules = ""
	x.Rules.Summary = x.Rules.Summary[:summaryLen]
}

func repeatsModSecurityDefault(name, value string) bool {
	switch name {
	case "include":
		return value == "/etc/nginx/modsecurity/modsecurity.conf"
	case "secrequestbodyaccess":
		return value == "on"
	case "secauditengine", "secresponsebodyaccess", "secstatusengine":
		return value == "off"
	}
	return false
}

func (b block) translateSecDirective(d directive) error {
	name := strings.ToLower(d.Name)
	value := strings.Trim(strings.Join(d.Args, " "), `"'`)
	switch {
	case name == "secruleengine" && slices.Contains([]string{"on", "off", "detectiononly"}, value):
		b.ModSecurityEngine = value
		b.summarize("rule engine: %s", value)
		return nil
	case name == "secruleremovebyid":
		return b.skipRules(strings.Fields(value))
	case name == "include" && value == "/etc/nginx/owasp-modsecurity-crs/nginx-modsecurity.conf":
		b.CoreRules = true
		b.summarize("OWASP Core Rule Set: on")
		return nil
	case repeatsModSecurityDefault(name, value):
		return nil
	default:
		return explainUnsupportedSecDirective(d)
	}
}

func explainUnsupportedSecDirective(d directive) error {
	const customRulesAdvice = "rules of an Ingress are not run; write SecRuleRemoveById to turn a rule off, " +
		"or headgate.io/require-headers and headgate.io/deny-paths to refuse requests"
	text := strings.Join(d.Args, " ")
	// If a line break is missing, a following SecRuleEngine directive has become an argument of this one. It may have turned blocking on.
	swallowsRuleEngine := slices.Contains(d.Args, "secruleengine")
	switch {
	case blockingAction.MatchString(text) || swallowsRuleEngine:
		return errors.New(customRulesAdvice)
	case bodyLimitOption.MatchString(d.Name):
		return harmlessError("the limits are fixed: blocking rejects a body over 12.5 MiB, or over 128 KiB without file uploads; " +
			"for larger bodies, turn off ModSecurity on their path")
	case engineOption.MatchString(strings.ToLower(d.Name)):
		return harmlessError("this setting of ModSecurity is fixed; remove it")
	case passingAction.MatchString(text):
		return harmlessError(customRulesAdvice)
	default:
		return errors.New(customRulesAdvice)
	}
}

// Each range in Tuning.SkippedRules is followed by a space, so the number of spaces is the number of ranges.
func (b block) skipRules(words []string) error {
	for _, word := range words {
		ids := ruleIDs.FindStringSubmatch(strings.Trim(word, `"',`))
		if ids == nil {
			return fmt.Errorf("%.20q is not the ID of a rule; write numbers, or ranges such as 100-199", word)
		}
		if strings.Count(b.Tuning.SkippedRules, " ") == maxSkippedRules {
			return harmlessError(fmt.Sprintf("there are too many IDs; write at most %d, or ranges", maxSkippedRules))
		}
		first := ids[1]
		last := cmp.Or(ids[2], first)
		b.Tuning.SkippedRules += first + "-" + last + " "
	}
	b.summarize("skip rules %s", strings.Join(words, " "))
	return nil
}
