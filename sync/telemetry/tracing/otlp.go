package tracing

import "google.golang.org/protobuf/encoding/protowire"

// message is an encoded protobuf message of OTLP, the OpenTelemetry protocol. The append methods each add a field.
// The messages are encoded by hand, because the generated package would link gRPC into the binary. The constants in this file are the
// field numbers from opentelemetry/proto/{collector/trace,trace,resource,common}/v1, which are stable.
type message []byte

func (m message) bytes(field protowire.Number, value []byte) message {
	return protowire.AppendBytes(protowire.AppendTag(m, field, protowire.BytesType), value)
}

func (m message) text(field protowire.Number, value string) message {
	return protowire.AppendString(protowire.AppendTag(m, field, protowire.BytesType), value)
}

func (m message) varint(field protowire.Number, value uint64) message {
	return protowire.AppendVarint(protowire.AppendTag(m, field, protowire.VarintType), value)
}

func (m message) fixed64(field protowire.Number, value int64) message {
	return protowire.AppendFixed64(protowire.AppendTag(m, field, protowire.Fixed64Type), uint64(value))
}

// appendAttributes appends a KeyValue message for each attribute.
func (m message) appendAttributes(field protowire.Number, list attributes) message {
	const key, value = 1, 2            // fields of KeyValue
	const stringValue, intValue = 1, 3 // fields of AnyValue
	var pair, anyValue message
	for _, a := range list {
		if a.text != "" {
			anyValue = anyValue[:0].text(stringValue, a.text)
		} else {
			anyValue = anyValue[:0].varint(intValue, uint64(a.number))
		}
		pair = pair[:0].text(key, a.key).bytes(value, anyValue)
		m = m.bytes(field, pair)
	}
	return m
}

// span appends the fields of a Span.
func (m message) span(s span) message {
	const (
		// Fields of Span.
		traceID      = 1
		spanID       = 2
		traceState   = 3
		parentSpanID = 4
		name         = 5
		kind         = 6
		startTime    = 7
		endTime      = 8
		attributes   = 9
		status       = 15

		code      = 3 // field of Status
		codeError = 2 // its value STATUS_CODE_ERROR
	)
	m = m.bytes(traceID, s.trace).bytes(spanID, s.id).text(traceState, s.state).bytes(parentSpanID, s.parent).text(name, s.name).
		varint(kind, s.kind).fixed64(startTime, s.start.UnixNano()).fixed64(endTime, s.end.UnixNano()).appendAttributes(attributes, s.attributes)
	if s.failed {
		m = m.bytes(status, message{}.varint(code, codeError))
	}
	return m
}

// exportRequest encodes an ExportTraceServiceRequest.
func exportRequest(of attributes, list []span) message {
	const resourceSpans = 1           // field of ExportTraceServiceRequest
	const resource, scopeSpans = 1, 2 // fields of ResourceSpans
	const resourceAttributes = 1      // field of Resource
	const scope, spans = 1, 2         // fields of ScopeSpans
	const scopeName = 1               // field of InstrumentationScope
	scoped := message{}.bytes(scope, message{}.text(scopeName, "headgate"))
	var one message
	for _, s := range list {
		one = one[:0].span(s)
		scoped = scoped.bytes(spans, one)
	}
	encodedResource := message{}.appendAttributes(resourceAttributes, of)
	return message{}.bytes(resourceSpans, message{}.bytes(resource, encodedResource).bytes(scopeSpans, scoped))
}

// field returns the encoded value of a field, or nil if the field is missing or the message is malformed.
func (m message) field(number protowire.Number, of protowire.Type) []byte {
	for {
		found, kind, n := protowire.ConsumeField(m)
		if n < 0 {
			return nil
		}
		if found == number && kind == of {
			return m[protowire.SizeTag(number):n]
		}
		m = m[n:]
	}
}

// rejectedSpans reads partial_success.rejected_spans of an ExportTraceServiceResponse.
func rejectedSpans(response message) uint64 {
	partial, _ := protowire.ConsumeBytes(response.field(1, protowire.BytesType))
	n, _ := protowire.ConsumeVarint(message(partial).field(1, protowire.VarintType))
	return n
}
