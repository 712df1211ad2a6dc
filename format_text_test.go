// Tests that a file gives the same settings however an editor has saved it, or an error that names the
// line.

package main

import (
	"encoding/binary"
	"fmt"
	"maps"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"
)

func toUTF16(order binary.ByteOrder, s string) string {
	b, _ := binary.Append(nil, order, utf16.Encode([]rune(s)))
	return string(b)
}

// formatFlat stands for the files whose format "confman set" detects.
const formatFlat fileFormat = ""

// parseTexts returns the values of a file, without their types.
func parseTexts(f fileFormat, file string) (map[string]string, error) {
	if f == formatFlat {
		flat, err := parseImportFile("web", []byte(file))
		return flat.values(), err
	}
	parsed, err := parseFile(f, []byte(file), 0)
	return textsOf(parsed.values), err
}

func TestFileEncodings(t *testing.T) {
	t.Parallel()
	const value = "café 😀 \ufffd"
	want := map[string]string{"città": value, "text": "a\nb\n"}
	asJSON := "{\n\t\"città\":\t\"" + value + "\",\n\t\"text\": \"a\\nb\\n\"\n}\n"
	asEnv := "città=" + value + "\ntext='a\nb\n'\n"
	for _, tc := range []struct {
		format fileFormat
		clean  string
	}{
		{formatJSON, asJSON},
		{formatYAML, "città:\t" + value + "\t\ntext: |\n  a\n  b\n"},
		{formatTOML, "\t\"città\"\t= '" + value + "'\ntext = '''\na\nb\n'''\n"},
		{formatProperties, "\tcittà\t=\t" + value + "\ntext=a\\n\\\n\tb\\n\n"},
		{formatEnv, asEnv},
		{formatFlat, asEnv},
		{formatFlat, asJSON},
		{formatFlat, "[\n{\"key\":\"web/città\",\"value\":\"Y2Fmw6kg8J+YgCDvv70=\"},\n{\"key\":\"web/text\",\"value\":\"YQpiCg==\"}\n]\n"},
	} {
		clean, crlf := tc.clean, strings.ReplaceAll(tc.clean, "\n", "\r\n")
		files := []string{
			clean, crlf, byteOrderMark + clean, byteOrderMark + crlf, strings.TrimSuffix(clean, "\n"),
			toUTF16(binary.LittleEndian, byteOrderMark+crlf), toUTF16(binary.BigEndian, byteOrderMark+clean),
		}
		bad := map[string]string{
			toUTF16(binary.LittleEndian, byteOrderMark+clean) + "x":     fmt.Sprintf("line %d: invalid UTF-16", strings.Count(clean, "\n")+1),
			toUTF16(binary.BigEndian, byteOrderMark+"\na") + "\xd8\x3d": "line 2: invalid UTF-16",
			"\n" + strings.Replace(clean, "à", "\xe0", 1):               "iconv",
		}
		if tc.format != formatFlat || clean == asEnv {
			bad[toUTF16(binary.LittleEndian, clean)] = "UTF-16 without a byte order mark"
			bad["\xff\xfe\x00\x00a\x00\x00\x00"] = "UTF-32"
		}
		if tc.format != formatEnv && tc.format != formatFlat { // there, a CR can be part of a value
			files = append(files, strings.ReplaceAll(clean, "\n", "\r"), strings.Replace(clean, "\n", "\r\n", 2))
		}
		for _, file := range files {
			if got, err := parseTexts(tc.format, file); err != nil || !maps.Equal(got, want) {
				t.Errorf("%s %q: got %q, %v; want %q", tc.format, file, got, err, want)
			}
		}
		for file, phrase := range bad {
			_, err := parseTexts(tc.format, file)
			checkDocumentError(t, file, err, phrase)
		}
	}
}

// TestStrayBytes inserts a byte of Windows-1252 anywhere in a file. In a comment it has no effect, and
// elsewhere the error names its line.
func TestStrayBytes(t *testing.T) {
	t.Parallel()
	rng := seededRand(t)
	for format, pieces := range map[fileFormat][]string{ // the byte replaces a ~
		formatEnv:        {"# grüße ~\n", "  ; ~\n", "A~=Köln\n", "B=~€ # ~\n", "C='a\n~\nb' # ~\n", "D=\"\\~\"\n", "E=a \\\n ~\n", "\n"},
		formatProperties: {"# grüße ~\n", "  ! ~\\\n", "A~=Köln\n", "B:~€\n", "C=a\\\n  #~\n", "D=\\~\n", "\n"},
	} {
		for range 2000 {
			file := "Z=~\n"
			for range rng.IntN(6) {
				file = pieces[rng.IntN(len(pieces))] + file
			}
			parts := strings.Split(file, "~")
			split := 1 + rng.IntN(len(parts)-1)
			before, after := strings.Join(parts[:split], "x"), strings.Join(parts[split:], "x")
			stray := before + string([]byte{byte(0x80 + rng.IntN(0x80))}) + after

			want, err := parseTexts(format, before+"x"+after)
			if err != nil {
				t.Fatalf("%q: %v", file, err)
			}
			got, err := parseTexts(format, stray)
			isComment := strings.HasSuffix(before, "# ") || strings.HasSuffix(before, "grüße ") ||
				strings.HasSuffix(before, "; ") || strings.HasSuffix(before, "! ")
			if !isComment {
				checkDocumentError(t, stray, err, fmt.Sprintf("line %d: invalid UTF-8", strings.Count(before, "\n")+1))
			} else if err != nil || !maps.Equal(got, want) {
				t.Fatalf("%s %q: got %q, %v; want %q", format, stray, got, err, want)
			}
		}
	}
}

// FuzzDecodeText checks that UTF-16 is accepted exactly if it can be encoded again, and that anything
// else passes through.
func FuzzDecodeText(f *testing.F) {
	for _, seed := range []string{
		"", "\xff", "a\xe9", "\ufeffa\xe9", "\xff\xfe", "\xff\xfea", "\xff\xfe\xfd\xff", "\xfe\xff\xff\xfd\xd8\x3d\xde\x00",
		"\xff\xfe\x3d\xd8a\x00", "\xff\xfe\x00\xde\x3d\xd8", "\xff\xfe\xfd\xff\xfd", "\xff\xfe\xff\xfe",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, file string) {
		got, err := decodeText([]byte(file))
		for _, order := range []binary.ByteOrder{binary.LittleEndian, binary.BigEndian} {
			if body, ok := strings.CutPrefix(file, toUTF16(order, byteOrderMark)); ok {
				if isValid := toUTF16(order, got) == body; isValid != (err == nil) || !utf8.ValidString(got) {
					t.Errorf("%q: got %q, %v", file, got, err)
				}
				return
			}
		}
		if err != nil || got != strings.TrimPrefix(file, byteOrderMark) {
			t.Errorf("%q: got %q, %v; want it unchanged", file, got, err)
		}
	})
}
