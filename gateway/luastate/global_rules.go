package luastate

import (
	"strconv"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// The JSON fields of the rules that apply to all hosts, such as blocked user agents. global_rules.lua and certificate.lua read them.
const (
	fieldAdmitted      = "admitted" // the IP allow-list
	fieldUserAgents    = "userAgents"
	fieldReferers      = "referers"
	fieldUnlogged      = "unlogged" // request targets that the access log omits
	fieldSetHeaders    = "setHeaders"
	fieldHiddenHeaders = "hiddenHeaders"
	fieldRejectUnknown = "rejectUnknown" // abort TLS handshakes for unknown server names
)

func encodeGlobalRules(j *jsonWriter, r *model.GlobalRules) {
	if r == nil {
		return
	}
	if r.Clients != nil {
		j.field(fieldAdmitted)
		j.buf = append(j.buf, allowListObject(r.Clients).Body...)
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
func describeGlobalRules(settings filter.Settings, encoded fields) filter.Settings {
	blocked := ""
	if admitted := read[fields](encoded, fieldAdmitted); admitted != nil {
		// The JSON lists the allowed addresses, but block.cidrs shows the blocked addresses. So allowed ranges get the label "all but ", and
		// denied ranges get no label. The hash identifies a list that is too long to show in full.
		list := describeAllowList(Hash(encoded[fieldAdmitted]), admitted, "all but ", "")[0]
		blocked = list.Name + list.Value
	}
	settings = settings.Add("block.cidrs", blocked, "")
	for _, keyAndField := range [][2]string{
		{"block.userAgents", fieldUserAgents}, {"block.referers", fieldReferers}, {"accessLog.skip", fieldUnlogged},
		{"headers.response", fieldSetHeaders}, {"headers.hide", fieldHiddenHeaders},
	} {
		settings = settings.Add(keyAndField[0], strings.Join(read[[]string](encoded, keyAndField[1]), ", "), "")
	}
	return settings.Add("tls.rejectUnknownNames", strconv.FormatBool(read[bool](encoded, fieldRejectUnknown)), "false")
}
