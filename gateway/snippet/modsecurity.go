package snippet

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// This file translates the annotation modsecurity-snippet. It supports choosing the engine mode, enabling the OWASP Core Rule Set and
// disabling rules by ID. Custom rules are never run.
//
// The translation x has the Ingress's annotations in x.in, the current snippet in x.src, and that snippet's errors in x.failures.
// Its results are x.Engine, x.CoreRules and x.Tuning. x.Rules.Summary describes them for `headgate explain`. A block embeds the
// translation, so b.Engine is the same field as x.Engine.

// maxSkippedRules limits the IDs and ranges of IDs that a snippet may disable.
const maxSkippedRules = 200

var (
	// ruleIDs matches one ID or a range, such as "942100" or "100-199".
	ruleIDs = regexp.MustCompile(`^([1-9]\d{0,8})(?:-([1-9]\d{0,8}))?$`)

	// The next three patterns find an action in a rule's quoted, comma-separated list, such as "id:1,phase:1,deny".

	// passingRule matches the actions that only log or relax the checks.
	passingRule = regexp.MustCompile(`["',]\s*(pass|allow|ctl:rule(remove\w+|engine=(off|detectiononly)))\b`)
	// blockingRule matches the actions that can block a request, directly or by raising its anomaly score.
	blockingRule = regexp.MustCompile(`["',]\s*(deny|drop|block|redirect|proxy|ctl:ruleengine=on)\b|anomaly_score\w*=\+`)
	// chainedRule matches the action that makes the next SecRule a part of this rule.
	chainedRule = regexp.MustCompile(`["',]\s*chain\b`)
	// engineOption matches the directives that configure the engine instead of defining a rule.
	engineOption = regexp.MustCompile(
		`^sec(audit|debug|status|request|response|pcre|tmp|data|upload|argument|unicode|collection|marker|ruleremove|ruleupdatetarget)`)
)

// parseModSecurity parses ModSecurity's syntax into directives with lower-case arguments.
// Continued lines and chained rules become one directive.
func parseModSecurity(text string) []directive {
	var list []directive
	afterBackslash := false // the previous line ended in a backslash
	afterChain := false     // the previous rule has the action "chain"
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
		// A continued line inherits "chain" from the start of its rule. The added comma lets the pattern match at the start of a line.
		inheritsChain := afterBackslash && afterChain
		afterChain = inheritsChain || chainedRule.MatchString(","+line)
		afterBackslash = endsInBackslash
	}
	return list
}

// readModSecurity translates modsecurity-snippet. Its lines are independent of each other, so the paths fail closed only if an
// untranslated line could have blocked requests.
func (x *translation) readModSecurity() {
	if strings.TrimSpace(x.in.ModSecurity) == "" {
		return
	}
	x.src = &source{name: ModSecurity}
	x.failures = nil
	b := block{translation: x}
	summaryLenBefore := len(x.Rules.Summary)
	if err := checkText(x.in.ModSecurity); err != nil {
		x.failures = []failure{{src: x.src, err: err}}
	} else {
		for _, d := range parseModSecurity(x.in.ModSecurity) {
			if err := b.translateSecDirective(d); err != nil {
				b.recordFailure(d, err)
			}
		}
	}
	// Protection is lost only if the engine would block requests, and a line that is not harmless could not be translated.
	// "restricts" means that the snippet may restrict access, so that the Ingress's paths must reject all requests without it.
	engineBlocks := x.Engine != "off" && x.Engine != "detectiononly"
	isSerious := func(f failure) bool { return !errors.As(f.err, new(harmlessError)) }
	x.src.restricts = engineBlocks && slices.ContainsFunc(x.failures, isSerious)

	modSecurityEnabled := x.in.Firewall
	if x.in.SnippetsDisabled {
		// Even "SecRuleEngine On" is lost now, so it also makes the paths fail closed.
		turnsEngineOn := modSecurityEnabled && x.Engine == "on"
		x.ignoreSnippet(source{name: ModSecurity, restricts: x.src.restricts || turnsEngineOn})
	} else {
		if !modSecurityEnabled && x.Engine != "off" {
			// A remark is only a warning.
			x.failures = append(x.failures, failure{src: x.src, err: remark(`ModSecurity is off; add the annotation enable-modsecurity: "true"`)})
		}
		x.reportFailures()
	}
	// If snippets or ModSecurity are turned off, undo the translation.
	if x.in.SnippetsDisabled || !modSecurityEnabled {
		x.Engine = ""
		x.CoreRules = false
		x.Tuning.SkippedRules = ""
		x.Rules.Summary = x.Rules.Summary[:summaryLenBefore]
	}
}

// repeatsModSecurityDefault reports whether a lower-case directive only repeats one of the gateway's own settings.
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

// translateSecDirective translates one ModSecurity directive. A harmlessError is reported, but the paths are still served.
func (b block) translateSecDirective(d directive) error {
	const customRulesAdvice = "rules of an Ingress are not run; write SecRuleRemoveById to turn a rule off, " +
		"or headgate.io/require-headers and headgate.io/deny-paths to refuse requests"
	name := strings.ToLower(d.Name)
	text := strings.Join(d.Args, " ")
	switch value := strings.Trim(text, `"'`); {
	case name == "secruleengine" && slices.Contains([]string{"on", "off", "detectiononly"}, value):
		b.Engine = value
		b.summarize("rule engine: %s", value)
	case name == "secruleremovebyid":
		return b.skipRules(strings.Fields(value))
	case name == "include" && value == "/etc/nginx/owasp-modsecurity-crs/nginx-modsecurity.conf":
		b.CoreRules = true
		b.summarize("OWASP Core Rule Set: on")
	case repeatsModSecurityDefault(name, value):
		return nil
	case blockingRule.MatchString(text) || slices.Contains(d.Args, "secruleengine"):
		// The rule can block requests, or a missing line break has turned SecRuleEngine into an argument.
		return errors.New(customRulesAdvice)
	case engineOption.MatchString(name):
		return harmlessError("the gateway's settings of ModSecurity hold for all paths; remove it")
	case passingRule.MatchString(text):
		return harmlessError(customRulesAdvice)
	default:
		return errors.New(customRulesAdvice)
	}
	return nil
}

// skipRules adds rule IDs to Tuning.SkippedRules. That string has ranges that each end with a space, such as "100-199 942100-942100 ".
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
