package ingress

func (in *parser) readMirror() {
	const fixedBytes = 1024 // names of the upstream, the host and the namespace
	if mirror := in.values.Mirror; mirror.URL != nil {
		in.filters.Mirror = &mirror
		in.filters.Bytes += fixedBytes + 2*len(mirror.URL.Target)
	}
}
