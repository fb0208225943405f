package luastate

import (
	"strconv"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// The JSON fields of the rules that apply to all hosts, such as blocked user agents. global_rules.lua and certificate.lua read them.
const (
	fieldAllowList     = "admitted" // the IP allow-list
	fieldUserAgents    = "userAgents"
	fieldReferers      = "referers"
	fieldUnlogged      = "unlogged" // request targets that the access log omits
	fieldSetHeaders    = "setHeaders"
	fieldHiddenHeaders = "hiddenHeaders"
	fieldRejectUnknown = "rejectUnknown" // abort TLS handshakes for unknown server names
)

// encodeGlobalRules adds the rules that are set to the JSON object that j is writing, for example "hiddenHeaders":["Server"].
func encodeGlobalRules(j *jsonWriter, r *model.GlobalRules) {
	if r == nil {
		return
	}
	if r.Clients != nil {
		j.field(fieldAllowList)
		j.buf = append(j.buf, allowListObject(r.Clients).Body...) // Body is the allow-list, already encoded as JSON.
	}
	encodeNonEmptyList(j, fieldUserAgents, r.UserAgents)
	encodeNonEmptyList(j, fieldReferers, r.Referers)
	encodeNonEmptyList(j, fieldUnlogged, r.Unlogged)
	encodeNonEmptyList(j, fieldHiddenHeaders, r.HiddenHeaders)
	var lines []string
	for _, h := range r.ResponseHeaders {
		lines = append(lines, h.Name+": "+string(h.Value))
	}
	encodeNonEmptyList(j, fieldSetHeaders, lines)
	if r.RejectUnknownNames {
		j.trueField(fieldRejectUnknown)
	}
}

func encodeNonEmptyList[T ~string](j *jsonWriter, name string, list []T) {
	if len(list) > 0 {
		j.field(name).array(len(list), func(i int) { j.text(string(list[i])) })
	}
}

// describeGlobalRules appends the encoded rules as human-readable settings, named after the keys of headgate.yaml.
// encoded holds the raw JSON value of each field, and read[T] decodes one of them. Settings.Add takes a name, a value and the default.
func describeGlobalRules(settings filter.Settings, encoded fields) filter.Settings {
	blocked := ""
	if admitted := read[fields](encoded, fieldAllowList); admitted != nil {
		// The JSON lists the allowed addresses, but the setting block.cidrs names the blocked addresses. So a list that allows only 10.0.0.0/8 is
		// shown as "all but 10.0.0.0/8". A list that allows everything except 10.0.0.0/8 is shown as "10.0.0.0/8".
		const labelForAllowed, labelForDenied = "all but ", ""
		listHash := Hash(encoded[fieldAllowList]) // identifies a list that is too long to show in full
		// describeAllowList returns exactly one setting. Its name is one of the two labels, and its value is the list of ranges.
		list := describeAllowList(listHash, admitted, labelForAllowed, labelForDenied)[0]
		blocked = list.Name + list.Value
	}
	settings = settings.Add("block.cidrs", blocked, "")
	for _, list := range []struct{ configKey, jsonField string }{
		{"block.userAgents", fieldUserAgents}, {"block.referers", fieldReferers}, {"accessLog.skip", fieldUnlogged},
		{"headers.response", fieldSetHeaders}, {"headers.hide", fieldHiddenHeaders},
	} {
		values := read[[]string](encoded, list.jsonField)
		settings = settings.Add(list.configKey, strings.Join(values, ", "), "")
	}
	return settings.Add("tls.rejectUnknownNames", strconv.FormatBool(read[bool](encoded, fieldRejectUnknown)), "false")
}
