package nginxconf

import "headgate/gateway/model"

// uploadCopy is the name suffix of an extra location for large uploads. Each profile (a set of proxy settings) has one normal location.
// nginx cannot switch body buffering per request, so we write copies that differ only in that, and route/uploads.lua picks one.
type uploadCopy literal

const (
	// streamedCopy forwards a body as it arrives, instead of buffering it. It serves bodies that do not fit on the disk.
	streamedCopy uploadCopy = "_streamed"
	// wideWindowCopy also has a large body buffer, which nginx uses as the HTTP/2 flow control window of a streamed body.
	wideWindowCopy uploadCopy = "_wide"
)

// uploadWindowKiB is the flow control window for an upload. It is large enough to fill a link of 80 Mbit/s with a round trip of 100 ms.
const uploadWindowKiB = 1024

// defaultCopyName takes the place of a profile's name in the copies of "location /", as in "@headgate_streamed".
const defaultCopyName = "headgate"

// uploadCopies returns the copies that a profile needs. Each copy makes nginx.conf longer, so a buffering profile gets wideWindowCopy
// only if it allows very large bodies.
func (c conf) uploadCopies(p profile) []uploadCopy {
	// A profile with Calls serves only the requests that filters send themselves, and so no uploads. A profile with a firewall (ModSecurity)
	// cannot stream, because the firewall needs the whole body.
	if p.Calls || p.firewall != nil {
		return nil
	}
	var copies []uploadCopy
	if !p.StreamsRequestBody() { // the profile normally buffers request bodies
		if c.settings.BodySpaceBytes == 0 { // without a disk budget, bodies are always buffered
			return nil
		}
		copies = append(copies, streamedCopy)
	}
	// BodyClass is the profile's size limit for request bodies.
	allowsLarge := p.BodyClass == model.BodyUnlimited || p.BodyClass.Bytes() > model.Body256M.Bytes()
	// The wide copy changes the size of the body buffer, so skip it if the user has chosen that size. In a profile for Gateway API filters
	// (p.Filters), the size comes from headgate, not from the user.
	userSetBuffer := p.BodyBuffer != 0 && !p.Filters
	benefitsFromWideWindow := p.StreamsRequestBody() || allowsLarge
	if benefitsFromWideWindow && !userSetBuffer {
		copies = append(copies, wideWindowCopy)
	}
	return copies
}

// asCopy returns the profile for one of p's copies. The copy's location is named after the original profile, whose name is kept in copyOf.
// Do not use the result's Name, which is a hash of the changed settings.
func (p profile) asCopy(kind uploadCopy) profile {
	p.copyOf = p.Name()
	p.uploadCopy = kind
	p.RequestUnbuffered = true
	if kind == wideWindowCopy {
		p.BodyBuffer = max(p.BodyBuffer, uploadWindowKiB)
	}
	return p
}

// writeProfileWithCopies writes the location of a profile, and its copies for uploads.
func (c conf) writeProfileWithCopies(w *writer, p profile) {
	c.writeProfileLocation(w, p)
	for _, kind := range c.uploadCopies(p) {
		c.writeProfileLocation(w, p.asCopy(kind))
	}
}

// writeDefaultUploadCopies writes the copies of "location /".
func (c conf) writeDefaultUploadCopies(w *writer) {
	original := c.defaultProfile
	for _, kind := range c.uploadCopies(original) {
		// writeDefaultLocation reads c.defaultProfile. c is passed by value, so this change does not reach the caller.
		c.defaultProfile = original.asCopy(kind)
		c.defaultProfile.copyOf = defaultCopyName
		c.writeDefaultLocation(w, c.defaultProfile.location())
	}
}

// writeUploadSettings tells Lua which profiles have which copies.
func (c conf) writeUploadSettings(w *writer) {
	profilesByCopy := map[uploadCopy][]name{}
	for _, kind := range c.uploadCopies(c.defaultProfile) {
		profilesByCopy[kind] = append(profilesByCopy[kind], defaultCopyName)
	}
	for _, p := range c.profiles {
		for _, kind := range c.uploadCopies(p) {
			profilesByCopy[kind] = append(profilesByCopy[kind], name(p.Name()))
		}
	}
	assignNames(w, "streamed_copies", profilesByCopy[streamedCopy])
	assignNames(w, "wide_copies", profilesByCopy[wideWindowCopy])
}
