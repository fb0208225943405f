package luastate

import (
	"maps"
	"slices"

	"headgate/gateway/model"
)

// stepCodec writes the fields of one kind of step, and describes them.
type stepCodec struct {
	kind     string
	encode   func(*jsonWriter, model.Step)
	describe func(fields, References) settingList
}

func codecOf[S model.Step](encode func(*jsonWriter, S), describe func(fields, References) settingList) stepCodec {
	var step S
	return stepCodec{step.Kind(), func(j *jsonWriter, s model.Step) { encode(j, s.(S)) }, describe}
}

// flagCodec is the codec of a step without fields, which is described as one setting.
func flagCodec[S model.Step](name, value string) stepCodec {
	return codecOf(func(*jsonWriter, S) {}, func(fields, References) settingList { return settingList{}.add(name, value, "") })
}

func stepCodecs() []stepCodec {
	return []stepCodec{
		// Answers and headers.
		codecOf(encodeRedirect, describeRedirect),
		codecOf(encodeRewriteStep, describeRewriteStep),
		codecOf(encodeCORS, describeCORS),
		codecOf(encodeRequestHeaders, describeRequestHeaders),
		codecOf(encodeResponseHeaders, describeResponseHeaders),
		codecOf(encodeResponseRewrite, describeResponseRewrite),
		codecOf(encodeErrorPages, describeErrorPages),
		codecOf(encodeRules, describeRules),

		// Limits and authentication.
		codecOf(encodeClientLimits, describeClientLimits),
		codecOf(encodeAuth, describeAuth),
		codecOf(encodeExtAuthz, describeExtAuthz),

		// Connections and backends.
		codecOf(encodeClientCertificate, describeClientCertificate),
		codecOf(encodeDelivery, describeDelivery),
		codecOf(encodeCanaries, describeCanaries),
		codecOf(encodeMirror, describeMirror),
		flagCodec[model.Inspection]("served without ModSecurity", "never"),
		flagCodec[model.NewTrace]("opentelemetry-trust-incoming-span", "false"),
	}
}

var codecs = stepCodecs() //nolint:gochecknoglobals // never changed, and needed for every step of every route

func findCodec(kind string) (stepCodec, bool) {
	for _, c := range codecs {
		if c.kind == kind {
			return c, true
		}
	}
	return stepCodec{}, false
}

// encodeSteps writes "steps": {kind: {…}}, and "optional": true if model.AllOptional.
func encodeSteps(j *jsonWriter, steps []model.Step) {
	if model.AllOptional(steps) {
		j.yes(fieldOptional)
	}
	j.field(fieldSteps).object(func() {
		for _, s := range steps {
			codec, found := findCodec(s.Kind())
			if !found {
				panic("luastate: stepCodecs lacks the kind " + s.Kind())
			}
			j.field(s.Kind()).object(func() { codec.encode(j, s) })
		}
	})
}

func describeSteps(steps map[string]fields, o References) settingList {
	var w settingList
	for _, kind := range slices.Sorted(maps.Keys(steps)) {
		if codec, found := findCodec(kind); found {
			w = append(w, codec.describe(steps[kind], o)...)
		}
	}
	return w
}
