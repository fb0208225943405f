package nginxconf

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// firewall holds the validated ModSecurity settings of a profile.
type firewall struct {
	module        path
	rules         []path
	transactionID name
}

// newFirewall returns nil for a profile without ModSecurity. module and rules are those of the Layout.
func newFirewall(asked model.Firewall, module, rules string) (*firewall, error) {
	if !asked.Enabled {
		return nil, nil
	}
	if module == "" || asked.CoreRules && rules == "" {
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
	f := &firewall{module: paths[0], rules: paths[1:]}
	if asked.TransactionID == "" {
		return f, nil
	}
	id, err := model.ParseTransactionID(string(asked.TransactionID))
	f.transactionID = name(strings.NewReplacer("{request_id}", "{hg_id}", "{req_id}", "{headgate_request_id}").Replace(string(id)))
	return f, err
}

func (p profile) inspects() bool { return p.firewall != nil }

// loadFirewall loads the module only while it is used: its handlers see every request.
func (c conf) loadFirewall(w *writer) {
	if at := slices.IndexFunc(c.profiles, profile.inspects); at >= 0 && !slices.Contains(c.modules, c.profiles[at].firewall.module) {
		w.directive("load_module", c.profiles[at].firewall.module)
	}
}

// firewallRules writes the rules once for all locations: each copy of the Core Rule Set would take about 20 MiB. The package's own
// modsecurity.conf is not used, because it writes whole requests, with their credentials, to a folder that is not ours.
func (c conf) firewallRules(w *writer) {
	if !slices.ContainsFunc(c.profiles, profile.inspects) {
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
	} {
		w.lines("modsecurity_rules '" + rule + "';")
	}
	if at := slices.IndexFunc(c.profiles, func(p profile) bool { return p.inspects() && p.Firewall.CoreRules }); at >= 0 {
		includes := join{literal("'")} // in one directive, so that the rules see the defaults of their setup
		for _, file := range c.profiles[at].firewall.rules {
			includes = append(includes, literal("Include "), name(file.text), literal(`\n`)) // a pattern in quotes is not expanded
		}
		w.directive("modsecurity_rules", append(includes, literal("'")))
	}
}

// inspect turns ModSecurity on in the location of a profile.
func (c conf) inspect(w *writer, p profile) {
	if !p.inspects() {
		return
	}
	engine := literal("DetectionOnly")
	if p.Firewall.Block {
		engine = "On"
	}
	w.lines("modsecurity on;", "modsecurity_rules 'SecRuleEngine "+engine+"';")
	if !p.Firewall.CoreRules {
		w.lines("modsecurity_rules 'SecRuleRemoveById 900000-9999999';")
	}
	if id := p.firewall.transactionID; id != "" {
		w.directive("modsecurity_transaction_id", join{literal(`"`), id, literal(`"`)})
	}
	var log value = c.errorLog
	if c.hasErrorQueue {
		log = c.errorQueue
	} else if c.stderr {
		log = literal("stderr")
	}
	w.directive("error_log", log, literal("info")) // the level at which the module reports what it finds
}
