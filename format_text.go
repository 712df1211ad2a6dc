// This file turns the bytes of a file into text, for every reader of files.

package main

import (
	"bytes"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const byteOrderMark = "\ufeff"

// The bytes do not reveal the encoding, and iconv garbles the text without an error if it is given another.
const msgInvalidUTF8 = `invalid UTF-8; retype the character, or convert the file with "iconv -f ENCODING -t UTF-8", naming the ` +
	`encoding that it was saved in, such as WINDOWS-1252 (Western), WINDOWS-1251 (Cyrillic), GB18030 (Chinese) or CP932 (Japanese)`

var errNULBytes = errBadRequest.errorf("the file contains NUL bytes, as UTF-32 and UTF-16 without a byte order mark do; " +
	"save it as UTF-8")

// decodeText returns the text of a file in UTF-8, or in the encoding that its byte order mark
// specifies, without that mark.
//
// UTF-8 passes through unchecked, so that a parser can skip a stray byte in a comment. Invalid UTF-16
// is an error even there, because the rest of the file may have been cut off. The text is returned
// along with the error.
func decodeText(b []byte) (string, error) {
	decoded, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), b) // cannot fail
	text := string(decoded)
	isUTF16 := bytes.HasPrefix(b, []byte("\xff\xfe")) || bytes.HasPrefix(b, []byte("\xfe\xff"))
	if !isUTF16 {
		return text, nil
	}

	// The decoder replaces whatever is invalid with U+FFFD, which a valid file can also contain.
	rest := b[2:]
	for i, r := range text {
		isLiteral := bytes.HasPrefix(rest, []byte("\xfd\xff")) || bytes.HasPrefix(rest, []byte("\xff\xfd"))
		if r == utf8.RuneError && !isLiteral {
			return text, lineErrorf(strings.Count(text[:i], "\n")+1, "invalid UTF-16; the file may be truncated")
		}
		rest = rest[2*utf16.RuneLen(r):]
	}
	return text, nil
}

// checkUTF8 returns an error that names the first line with an invalid byte. text starts at firstLine.
func checkUTF8(text string, firstLine int) error {
	if utf8.ValidString(text) {
		return nil
	}
	return errInvalidValue.errorf("line %d: %s", firstLine+countValidLines(text), msgInvalidUTF8)
}

// countValidLines returns how many lines of text precede the first that is not valid UTF-8.
func countValidLines(text string) (n int) {
	for line := range strings.Lines(text) {
		if !utf8.ValidString(line) {
			break
		}
		n++
	}
	return n
}
