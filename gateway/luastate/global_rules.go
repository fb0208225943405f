package luastate

import (
	"strconv"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// The JSON fields of the rules that apply to all hosts, such as blocked user agents. global_rules.lua and certificate.lua read them.
const (
	fieldAdmitted      = "admitted"
	fieldUserAgents    = "userAgents"
	fieldReferers      = "referers"
	fieldUnlogged      = "unlogged"
	fieldSetHeaders    = "setHeaders"
	fieldHiddenHeaders = "hiddenHeaders"
	fieldRejectUnknown = "rejectUnknown"
)

func encodeGlobalRules(j *jsonWriter, r *model.GlobalRules) {
	if r == nil {
		return
	}
	if r.Clients != nil {
		j.field(fieldAdmitted)
		j.buf = append(j.buf, clientsObject(r.Clients).Body...)
	}
	textsUnlessEmpty(j, fieldUserAgents, r.UserAgents)
	textsUnlessEmpty(j, fieldReferers, r.Referers)
	textsUnlessEmpty(j, fieldUnlogged, r.Unlogged)
	textsUnlessEmpty(j, fieldHiddenHeaders, r.HiddenHeaders)
	var lines []string
	for _, h := range r.ResponseHeaders {
		lines = append(lines, h.Name+": "+string(h.Value))
	}
	textsUnlessEmpty(j, fieldSetHeaders, lines)
	if r.RejectUnknownNames {
		j.yes(fieldRejectUnknown)
	}
}

func textsUnlessEmpty[T ~string](j *jsonWriter, name string, list []T) {
	if len(list) > 0 {
		j.field(name).array(len(list), func(i int) { j.text(string(list[i])) })
	}
}

// describeGlobalRules appends the encoded rules as human-readable settings, named after the keys of headgate.yaml.
func describeGlobalRules(w filter.Settings, f fields) filter.Settings {
	blocked := ""
	if admitted := read[fields](f, fieldAdmitted); admitted != nil {
		// The JSON lists the allowed addresses, but block.cidrs shows the blocked addresses, so the labels are inverted.
		list := describeClients(Hash(f[fieldAdmitted]), admitted, "all but ", "")[0]
		blocked = list.Name + list.Value
	}
	w = w.Add("block.cidrs", blocked, "")
	for _, list := range [][2]string{
		{"block.userAgents", fieldUserAgents}, {"block.referers", fieldReferers}, {"accessLog.skip", fieldUnlogged},
		{"headers.response", fieldSetHeaders}, {"headers.hide", fieldHiddenHeaders},
	} {
		w = w.Add(list[0], strings.Join(read[[]string](f, list[1]), ", "), "")
	}
	return w.Add("tls.rejectUnknownNames", strconv.FormatBool(read[bool](f, fieldRejectUnknown)), "false")
}
