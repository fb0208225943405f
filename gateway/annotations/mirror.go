package annotations

import "headgate/gateway/model"

func withoutMirror(v *Values) string {
	if v.Mirror.URL == nil {
		return "there is no valid mirror-target; write one, or remove this annotation"
	}
	return ""
}

func mirrorTarget() Annotation {
	return Annotation{
		Name: "mirror-target",
		Doc: "Sends a copy of each admitted request, with its credentials, to this URL and ignores the answer. Without a path, the copy " +
			"has the path and query of the client. NAME.NAMESPACE.svc means the endpoints of that Service. A slow mirror never delays " +
			"the request: a copy has 10 s, and copies are dropped while too many are under way. The mirror's certificate is not verified.",
		Values:  "an http or https URL; its path may contain variables such as $request_uri",
		Default: "no mirror", Example: "http://shadow.shop.svc$request_uri", Risk: High, Scope: Paths,
		lenient: true,
		parse: func(value string, into *Values) error {
			url, err := parseRemoteURL(value)
			if err == nil {
				into.Mirror.URL = url
			}
			return err
		},
	}
}

func mirrorHost() Annotation {
	return Annotation{
		Name:   "mirror-host",
		Doc:    "Host header and TLS server name of the copies.",
		Values: "a host name, optionally with a port", Default: "the host of mirror-target", Example: "shadow.example.com", Risk: High, Scope: Paths,
		lenient: true, idle: withoutMirror,
		parse: func(value string, into *Values) error {
			host, err := model.ParsePeerHost(value)
			if err == nil {
				into.Mirror.Host = host
			}
			return err
		},
	}
}

func mirrorRequestBody() Annotation {
	return Annotation{
		Name: "mirror-request-body",
		Doc: "Includes the body in the copy. Requests with more than 32 MiB are then not copied. Bodies that are streamed (gRPC, " +
			`proxy-request-buffering: "off") are always left out.`,
		Values: onOffValues, Default: "on", Example: "off", Risk: Low, Scope: Paths,
		lenient: true, idle: withoutMirror,
		parse: onOff(func(v *Values, on bool) { v.Mirror.NoBody = !on }),
	}
}
