package nginxconf

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"headgate/gateway/model"
)

type firewall struct {
	module        path
	ruleFiles     []path
	transactionID name
}

// module is the path of the nginx module, and rules is a ":"-separated list of files.
func newFirewall(settings model.Firewall, module, rules string) (*firewall, error) {
	if !settings.Enabled {
		return nil, nil
	}
	lacksRules := settings.CoreRules && rules == ""
	if module == "" || lacksRules {
		return nil, errors.New("ModSecurity or its rules are not installed")
	}
	var paths []path
	for _, file := range append([]string{module}, filepath.SplitList(rules)...) {
		p, err := parsePath(file)
		if err != nil {
			return nil, err
		}
		paths = append(paths, p)
	}
	f := &firewall{module: paths[0], ruleFiles: paths[1:]}
	if settings.TransactionID == "" {
		return f, nil
	}
	id, err := model.ParseTransactionID(string(settings.TransactionID))
	renameVariables := strings.NewReplacer("{request_id}", "{hg_id}", "{req_id}", "{headgate_request_id}")
	f.transactionID = name(renameVariables.Replace(string(id)))
	return f, err
}

func (p profile) hasFirewall() bool { return p.resolvedFirewall != nil }

// loadFirewall loads the module only if a profile uses it, because its handlers slow down every request.
func (c conf) loadFirewall(w *writer) {
	// All profiles use the same module file, so take it from the first profile that has a firewall.
	firstWithFirewall := slices.IndexFunc(c.profiles, profile.hasFirewall)
	if firstWithFirewall < 0 {
		return
	}
	module := c.profiles[firstWithFirewall].resolvedFirewall.module
	if !slices.Contains(c.modules, module) {
		w.directive("load_module", module)
	}
}

// writeFirewallRules writes the rules once for all locations, because each copy of the Core Rule Set takes about 20 MiB. We do not use the
// distribution's modsecurity.conf, which logs whole requests, including credentials, to a folder that headgate does not manage.
func (c conf) writeFirewallRules(w *writer) {
	if !slices.ContainsFunc(c.profiles, profile.hasFirewall) {
		return
	}
	for _, rule := range []literal{
		"SecAuditEngine Off",
		"SecRequestBodyAccess On",
		"SecRequestBodyLimit 13107200",
		"SecRequestBodyNoFilesLimit 131072",
		"SecRequestBodyLimitAction Reject",
		"SecResponseBodyAccess Off",
		`SecRule REQUEST_HEADERS:Content-Type "@rx (?i)^[^;]*[/+]xml" "id:200000,phase:1,pass,nolog,ctl:requestBodyProcessor=XML"`,
		`SecRule REQUEST_HEADERS:Content-Type "@rx (?i)^[^;]*[/+]json" "id:200001,phase:1,pass,nolog,ctl:requestBodyProcessor=JSON"`,
		`SecRule REQBODY_ERROR|MULTIPART_STRICT_ERROR "!@eq 0" "id:200002,phase:2,log,deny,status:400"`,
		// A rule must not replace a response that Lua is sending. The ID is too long for a snippet to remove this rule.
		`SecRule &RESPONSE_HEADERS:X-Headgate-Own-Response "@gt 0" "id:1000000000,phase:3,nolog,allow"`,
	} {
		w.lines("modsecurity_rules '" + rule + "';")
	}
	wantsCoreRules := func(p profile) bool { return p.hasFirewall() && p.Firewall.CoreRules }
	if at := slices.IndexFunc(c.profiles, wantsCoreRules); at >= 0 {
		// The files must be loaded by the same directive, so that the defaults in the setup file apply to the rules.
		includes := join{literal("'")}
		for _, file := range c.profiles[at].resolvedFirewall.ruleFiles {
			includes = append(includes, literal("Include "), name(file.text), literal(`\n`)) // unquoted, so that globs are expanded
		}
		w.directive("modsecurity_rules", append(includes, literal("'")))
	}
}

func (c conf) enableFirewall(w *writer, p profile) {
	if !p.hasFirewall() {
		return
	}
	engine := literal("DetectionOnly")
	if p.Firewall.Block {
		engine = "On"
	}
	w.lines("modsecurity on;", "modsecurity_rules 'SecRuleEngine "+engine+"';")
	if !p.Firewall.CoreRules {
		w.lines("modsecurity_rules 'SecRuleRemoveById 900000-9999999';") // the IDs of the Core Rule Set
	}
	if id := p.resolvedFirewall.transactionID; id != "" {
		w.directive("modsecurity_transaction_id", join{literal(`"`), id, literal(`"`)})
	}
	// ModSecurity logs its findings at the level info, so this location needs that level. error_log cannot set a level without a destination,
	// so repeat the global destination.
	var logDestination value = c.errorLog
	if c.hasErrorQueue {
		logDestination = c.errorQueue
	} else if c.logsToStderr {
		logDestination = literal("stderr")
	}
	w.directive("error_log", logDestination, literal("info"))
}
