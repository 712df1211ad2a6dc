// Tests that open one sample of each store format on a single node. testdata/released/check.py
// opens all the samples, including the clusters.

package main

import (
	"archive/tar"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestReleasedFormat1 opens data that commit a39086f wrote.
func TestReleasedFormat1(t *testing.T) { checkReleasedFormat(t, "1-single") }

// TestReleasedFormat2 restores a backup that has an SSO login. The sample's data needs three nodes.
func TestReleasedFormat2(t *testing.T) {
	t.Parallel()
	openSample(t, "2-bdc5ab5", "restored")
}

// TestReleasedFormat3 opens data in which a key was redacted twice, once with a pending revert.
// Rebuilding it replays the redactions, so the hashes also show that the op's effect is unchanged.
func TestReleasedFormat3(t *testing.T) { checkReleasedFormat(t, "3-single") }

// TestReleasedFormat4 opens data that has a sharing rule for web.
func TestReleasedFormat4(t *testing.T) {
	checkReleasedFormat(t, "4-single", func(t *testing.T, n *node) {
		mustContain(t, string(n.request(t, "GET", "/api/v1/namespaces/web/recipients", "").body), `"managed":true`, `"name":"hosts"`)
	})
}

// TestReleasedFormat5 opens data that has the record of a failed rollout, and no sharing rule. Its
// backup has no record.
func TestReleasedFormat5(t *testing.T) {
	checkReleasedFormat(t, "5-single", func(t *testing.T, n *node) {
		if strings.HasSuffix(t.Name(), "/restored") {
			if list := n.rollouts(t, adminKey, ""); len(list.Items)+len(list.LockedOut) > 0 {
				t.Errorf("got %+v, want no group", list)
			}
			return
		}
		v := n.waitForRollout(t, "web", rolloutFailed, 0)
		if layer := v.layer("web"); v.Actor != "web" || layer.Good != 3 || layer.Failed == nil || !strings.Contains(v.Reason, "-probe failed") {
			t.Errorf("got %+v, want the rejection and the last good settings", v)
		}
	})
}

// TestReleasedFormat6 opens data that has an approved, a rejected, an outdated and an open proposal, and
// no sharing rule.
func TestReleasedFormat6(t *testing.T) {
	checkReleasedFormat(t, "6-single", func(t *testing.T, n *node) {
		all := n.proposals(t)
		if len(all) != 2 || all[0].Outdated == "" || all[1].Outdated != "" || all[1].Actor != "ana" {
			t.Fatalf("got %+v, want an outdated and an open proposal", all)
		}
		mustContain(t, strings.TrimSpace(string(n.request(t, "GET", "/api/v1/keys", "").body)), `"proposes":["web"]`, `"approves":["web"]`)
		resp := n.request(t, "POST", proposalPath(fmt.Sprint(all[1].ID))+"/approve", "")
		if got := n.get(t, "web", "LEVEL"); got.Value != "debug" || resp.header.Get("Confman-Reverts-At") == "" {
			t.Errorf("got %v and %+v, want a temporary change to debug", resp, got)
		}
	})
}

// checkReleasedFormat checks that a single-node sample can be opened, rebuilt from its log and
// restored from its backup.
func checkReleasedFormat(t *testing.T, sample string, moreChecks ...func(*testing.T, *node)) {
	t.Parallel()
	for _, mode := range []string{"kept", "rebuilt", "restored"} {
		t.Run(mode, func(t *testing.T) {
			n := openSample(t, sample, mode)
			for _, check := range moreChecks {
				check(t, n)
			}
		})
	}
}

// openSample starts a node from a sample, and compares it with the sample's summary: the settings
// of web now and at revision 3, and its event hashes.
func openSample(t *testing.T, sample, mode string) *node {
	t.Helper()
	c := newCluster(t, 1)
	n := c.nodes[0]
	extractSample(t, sample, c.dir, mode != "restored")
	var want struct{ Summary string }
	if err := json.Unmarshal([]byte(text(t, filepath.Join(c.dir, "expected.json"))), &want); err != nil {
		t.Fatal(err)
	}

	switch mode {
	case "rebuilt":
		if err := os.Remove(filepath.Join(n.data, "state.db")); err != nil {
			t.Fatal(err)
		}
	case "restored":
		if code, _, log := runNode(t, c.dir, append(n.args, "-restore", "backup")...); code != 0 {
			t.Fatalf("-restore failed: %s", log)
		}
	}
	c.start()

	got := ""
	for _, path := range []string{"/api/v1/config/web?raw", "/api/v1/config/web@3?raw"} {
		got += string(n.request(t, "GET", path, "").body)
	}
	events := n.request(t, "GET", "/api/v1/audit/web?limit=1000", "").body
	got += strings.Join(found(string(events), `"hash":"([0-9a-f]+)"`), "\n") + "\n"
	if got != want.Summary {
		t.Errorf("got\n%s\nwant\n%s", got, want.Summary)
	}
	return n
}

// extractSample unpacks a sample into dir, except for its configuration, which has fixed ports.
func extractSample(t *testing.T, sample, dir string, withData bool) {
	t.Helper()
	unzipped, err := gzip.NewReader(strings.NewReader(text(t, "testdata/released/"+sample+".tar.gz")))
	if err != nil {
		t.Fatal(err)
	}
	for r := tar.NewReader(unzipped); ; {
		header, err := r.Next()
		if err == io.EOF {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		if header.Name == "data/" && !withData {
			return // the data is last in the archive
		}
		if header.Name == "cluster.json" {
			continue
		}
		content := make([]byte, header.Size)
		if _, err := io.ReadFull(r, content); err != nil {
			t.Fatal(err)
		}
		path, info := filepath.Join(dir, header.Name), header.FileInfo()
		if info.IsDir() {
			err = os.MkdirAll(path, info.Mode().Perm())
		} else {
			err = os.WriteFile(path, content, info.Mode().Perm())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}
