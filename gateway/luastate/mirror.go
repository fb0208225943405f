package luastate

import "headgate/gateway/model"

// encodeMirror writes {"upstream", "host", "target", "namespace", "tls", "body", "copies"}.
func encodeMirror(j *jsonWriter, m model.Mirror) {
	j.field("upstream").text(string(m.Upstream))
	j.field("host").text(m.Host)
	j.field("target").text(string(m.Target))
	j.field("namespace").text(m.Namespace)
	j.field("tls").bool(m.TLS)
	j.field("body").bool(m.Body)
	if len(m.Copies) > 0 {
		encodeCopies(j, m.Copies)
	}
}

func describeMirror(f fields, _ References) settingList {
	return describeCopies(f).
		add("mirror-target", read[string](f, "upstream")+" "+read[string](f, "target"), " ").
		add("TLS to the mirror", onOff(read[bool](f, "tls")), "off").
		add("mirror-host", read[string](f, "host"), "").
		add("mirror-request-body", onOff(read[bool](f, "body")), "on").
		add("copies count for namespace", read[string](f, "namespace"), "")
}
