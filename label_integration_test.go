//go:build integration

// Tests of labels and re-encryption that take long or need the age tool.

package main

import (
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestManyRecipientSequences(t *testing.T) {
	t.Parallel()
	testRecipientSequences(t, rounds(10, 100), 60)
}

// TestAgeDecryptsLabelledSecrets checks that the age tool ignores the label.
func TestAgeDecryptsLabelledSecrets(t *testing.T) {
	t.Parallel()
	requireTool(t, "age")
	n := sharedNode(t)
	s := newShell(t, adminKey, n)
	s.mustRun("set", "age-tool", "AGE_RECIPIENTS="+s.newAgeKey("age.key"))
	s.okWithStderr("encrypted to", "hunter2", "set", "age-tool", "-secret", "CLIENT")
	n.request(t, "PUT", "/api/v1/config/age-tool/SERVER?seal&raw", "hunter2")
	for _, key := range []string{"CLIENT", "SERVER"} {
		secret := n.get(t, "age-tool", key).Value
		cmd := exec.Command("age", "-d", "-i", filepath.Join(s.dir, "age.key"))
		cmd.Stdin = strings.NewReader(secret)
		if out, err := cmd.CombinedOutput(); string(out) != "hunter2" || readLabel(secret).ns != "age-tool" {
			t.Errorf("%s: got %q, %v, label %+v; want hunter2 and a label", key, out, err, readLabel(secret))
		}
	}
}

// TestUnshareLargeStore checks that unshare finds secrets on every page of a search, and
// re-encrypts a namespace that exceeds the size of one request.
func TestUnshareLargeStore(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	s := newShell(t, adminKey, n)
	ana := newIdentity(t)
	n.put(t, namesNamespace, "ana", ana.Recipient().String())
	n.put(t, namesNamespace, alwaysRecipient, s.newAgeKey("age.key")+" "+ana.Recipient().String())
	secrets := [][2]string{{"a", "TOKEN"}, {"z", "TOKEN"}}
	for i := range 16 {
		secrets = append(secrets, [2]string{"large", fmt.Sprint("KEY", i)})
	}
	for _, secret := range secrets {
		path := "/api/v1/config/" + secret[0] + "/" + secret[1] + "?seal&raw"
		if resp := n.request(t, "PUT", path, strings.Repeat("x", 600<<10)); resp.status != http.StatusCreated {
			t.Fatalf("PUT %s: got %v, want 201", path, resp)
		}
	}
	s.okWithStderr("rotate them", "", "unshare", "*", "ana", "-y")
	for _, secret := range secrets {
		if _, ok := openWith(ana, n.get(t, secret[0], secret[1]).Value); ok {
			t.Errorf("ana can still decrypt %s", secret)
		}
	}
}
