package textfile

import (
	"bytes"
	"encoding/pem"

	"headgate/internal/lazyregexp"
)

var (
	// joinedBlocks matches an END and a BEGIN marker on one line. `cat a.pem b.pem` produces that if a.pem lacks its final newline.
	joinedBlocks = lazyregexp.New(`-----[ \t\x{FEFF}]*-----BEGIN `)
	// boundary matches a BEGIN or END line loosely, so that a damaged marker is noticed too.
	boundary = lazyregexp.New(`--\s*(BEGIN|END) [A-Z]`)
)

// Blocks returns all PEM blocks of a text. It skips text between blocks, and lines that begin with '#'.
// pem.Decode would silently skip a damaged block, but Blocks returns an *Error.
func Blocks(data []byte) ([]*pem.Block, error) {
	// NUL bytes at the end are harmless, because some programs write the terminator of a C string. Any other NUL byte is an error.
	text, nulErr := Decode(data)
	text = bytes.TrimRight(text, "\x00")
	if bytes.IndexByte(text, 0) >= 0 {
		return nil, nulErr
	}
	// UTF-8 that was appended to a file in UTF-16 decodes to other characters, which would be skipped as text between blocks.
	if bytes.Contains(data, []byte("-----BEGIN ")) && bytes.IndexByte(bytes.TrimRight(data, "\x00"), 0) >= 0 {
		return nil, &Error{lineAt(text, len(text)), mixesEncodings}
	}
	var blocks []*pem.Block
	var openBlock []byte                   // nil between blocks
	buffer := make([]byte, 0, len(text)+1) // All blocks reuse this memory. It is empty, but not nil.
	lineNumber, beginLine := 0, 0
	for rawLine := range bytes.Lines(text) {
		lineNumber++
		if bytes.HasPrefix(bytes.TrimSpace(rawLine), []byte("#")) {
			continue
		}
		// Fast path for lines without a marker. Running the regexes on them would take a quarter of the time to process a TLS Secret.
		if !bytes.Contains(rawLine, []byte("--")) {
			if openBlock != nil {
				openBlock = appendTrimmedLine(openBlock, rawLine)
			}
			continue
		}
		// If one line ends a block and begins the next, split it in two. That is why the loop below may see several lines.
		if bytes.LastIndex(rawLine, []byte("-----BEGIN ")) > 0 {
			rawLine = joinedBlocks.ReplaceAll(rawLine, []byte("-----\n-----BEGIN "))
		}
		for line := range bytes.Lines(rawLine) {
			marker := boundary.FindSubmatch(line)
			isBegin := marker != nil && string(marker[1]) == "BEGIN"
			isEnd := marker != nil && string(marker[1]) == "END"
			if openBlock == nil && marker == nil {
				continue
			}
			if openBlock == nil { // a marker opens a block; if it is not a valid BEGIN, decoding fails below
				openBlock = buffer
				beginLine = lineNumber
			} else if isBegin { // the open block has no END
				return nil, damagedBlock(beginLine)
			}
			openBlock = appendTrimmedLine(openBlock, line)
			if isEnd {
				block, _ := pem.Decode(openBlock)
				if block == nil {
					return nil, damagedBlock(beginLine)
				}
				blocks = append(blocks, block)
				openBlock = nil
			}
		}
	}
	if openBlock != nil {
		return nil, damagedBlock(beginLine)
	}
	return blocks, nil
}

func appendTrimmedLine(text, line []byte) []byte {
	text = append(text, bytes.TrimSpace(line)...)
	return append(text, '\n')
}

func damagedBlock(line int) error {
	return &Error{line, "the PEM block is damaged: write it again, with base64 between a BEGIN line and an END line"}
}

// PEM re-encodes the blocks of a text as standard PEM, without comments, indentation or byte order marks.
func PEM(data []byte) ([]byte, error) {
	blocks, err := Blocks(data)
	var text []byte
	for _, block := range blocks {
		text = append(text, pem.EncodeToMemory(block)...)
	}
	return text, err
}

var knownLabel = lazyregexp.New(`^((RSA |EC |DSA |OPENSSH |ENCRYPTED )?(PRIVATE|PUBLIC) KEY|(EC|DH) PARAMETERS|` +
	`(TRUSTED )?CERTIFICATE|(NEW )?CERTIFICATE REQUEST|X509 CRL|PKCS7)$`)

// Label completes the phrase "a PEM block …" with the block's type. It is meant for error messages, so it does not reveal
// an unknown type, which could be part of a secret.
func Label(block *pem.Block) string {
	if knownLabel.MatchString(block.Type) {
		return `"` + block.Type + `"`
	}
	return "of an unknown type"
}
