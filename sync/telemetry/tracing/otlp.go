package tracing

import "google.golang.org/protobuf/encoding/protowire"

// message is one of opentelemetry/proto/{collector/trace,trace,resource,common}/v1, whose field numbers are stable. The generated
// package of the collector's service would bring gRPC into the binary.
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

// attributes appends a KeyValue for each.
func (m message) attributes(field protowire.Number, list attributes) message {
	const key, value, stringValue, intValue = 1, 2, 1, 3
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
		traceID, spanID, traceState, parentSpanID, name, kind, startTime, endTime, attributes, status = 1, 2, 3, 4, 5, 6, 7, 8, 9, 15
		code, codeError                                                                               = 3, 2
	)
	m = m.bytes(traceID, s.trace).bytes(spanID, s.id).text(traceState, s.state).bytes(parentSpanID, s.parent).text(name, s.name).
		varint(kind, s.kind).fixed64(startTime, s.start.UnixNano()).fixed64(endTime, s.end.UnixNano()).attributes(attributes, s.attributes)
	if s.failed {
		m = m.bytes(status, message{}.varint(code, codeError))
	}
	return m
}

// exportRequest encodes an ExportTraceServiceRequest.
func exportRequest(of attributes, list []span) message {
	const resourceSpans, resource, resourceAttributes, scopeSpans, scope, scopeName, spans = 1, 1, 1, 2, 1, 1, 2
	scoped := message{}.bytes(scope, message{}.text(scopeName, "headgate"))
	var one message
	for _, s := range list {
		one = one[:0].span(s)
		scoped = scoped.bytes(spans, one)
	}
	return message{}.bytes(resourceSpans, message{}.bytes(resource, message{}.attributes(resourceAttributes, of)).bytes(scopeSpans, scoped))
}

// field returns the encoded value of a field; nil if it is missing or the message is damaged.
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
