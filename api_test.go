// Tests of the response text that released clients parse.

package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestFrozenSentences checks the text that released clients match. The literals are repeated here
// on purpose: if this test fails, restore the server's wording instead of updating the test.
func TestFrozenSentences(t *testing.T) {
	t.Parallel()
	n := sharedNode(t)
	const ns = "/api/v1/config/frozen"
	n.request(t, "PATCH", ns, `{"A":"1"}`)
	h := n.request(t, "PATCH", ns+"?revert=1h", `{"A":"2"}`).header
	revision, at := h.Get("Confman-Revision"), h.Get("Confman-Reverts-At")
	defer n.request(t, "DELETE", "/api/v1/reverts/"+revision, "")

	note := fmt.Sprintf(`"A has this value only until %s, when change %s takes itself back; `+
		`DELETE /api/v1/reverts/%[2]s keeps it"`, at, revision)
	field := fmt.Sprintf(`"temporary":[{"key":"A","revision":%s,"revertsAt":%q}]`, revision, at)
	for _, test := range []struct{ method, path, body, want string }{
		{"GET", ns + "-missing", "", `"detail":"there is no namespace frozen-missing"`},
		{"GET", ns + "-missing/A", "", `"detail":"there is no namespace frozen-missing"`},
		{"GET", ns + "-missing@-1s", "", `"detail":"there is and was no namespace frozen-missing"`},
		{"GET", ns + "/B", "", `"detail":"there is no key B`},
		{"DELETE", "/api/v1/keys/frozen", "", `"detail":"there is no key frozen`},
		{"PUT", ns + "?from=frozen@" + revision + "&key=B", "", "never had a key"},
		{"PUT", "/api/v1/keys/frozen", `{"role":"boss"}`, `"detail":"key.Role`},
		{"PUT", "/api/v1/keys/frozen", `{"role":"reader","namespaces":["a b"]}`, `"detail":"key.Namespaces[0]`},
		{"PATCH", ns + "?raw", "A=2", note},
		{"PATCH", ns + "?raw", "A=2", field},
		{"PATCH", ns + "?raw&dry-run", "A=2", field},
	} {
		if got := n.request(t, test.method, test.path, test.body).body; !strings.Contains(string(got), test.want) {
			t.Errorf("%s %s = %s, want it to contain %s", test.method, test.path, got, test.want)
		}
	}
}

func TestFrozenTrimmed(t *testing.T) {
	t.Parallel()
	w := newTestStore(t, t.TempDir())
	w.apply(setCommand("web", "A", "1"), setCommand("web", "A", "2"), setCommand("web", "A", "3"))
	w.apply(w.trimCommand(2))
	body := string(serveGet(t, newReadOnlyServer(w), "/api/v1/config/web@1?stale").body)
	const field = `,"trimmedThrough":2`
	for _, want := range []string{`"detail":"the audit trail was trimmed up to revision 2;`, field} {
		if !strings.Contains(body, want) {
			t.Errorf("got %s, want it to contain %s", body, want)
		}
	}

	for name, body := range map[string]string{
		"field only":   `{"detail":"other text"` + field + `}`,
		"older server": strings.Replace(body, field, "", 1),
	} {
		resp := &http.Response{
			StatusCode: http.StatusGone,
			Body:       io.NopCloser(strings.NewReader(body)),
			Request:    httptest.NewRequest("GET", "/", nil),
		}
		if got := parseAPIError(resp, "").trimmedThrough; got != 2 {
			t.Errorf("%s: the client read revision %d, want 2", name, got)
		}
	}
}
