// Tests of the groups whose credential has expired or has been revoked.

package main

import (
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// startWithIssuer starts one node that accepts the JWTs of the issuer "pods".
func startWithIssuer(t *testing.T) (*cluster, *fakeIssuer) {
	issuer := newFakeIssuer(t)
	c := startCluster(t, 1, func(doc map[string]any) {
		doc["Auth"].(map[string]any)["Url"] = clusterURL
		doc["Auth"].(map[string]any)["Issuers"] = []any{map[string]any{"Name": "pods", "Url": issuer.url}}
	})
	return c, issuer
}

// waitForLockOut waits until the only group of a namespace is locked out.
func (n *node) waitForLockOut(t *testing.T, ns string) {
	t.Helper()
	eventually(t, waitTimeout, func() error {
		list := n.rollouts(t, adminKey, "namespace="+ns)
		isAlone := len(list.LockedOut) == 1 && len(list.Items) == 0
		if !list.Known || !isAlone {
			return fmt.Errorf("got %+v, want one group that is locked out", list)
		}
		return nil
	})
}

// expireKey makes an API key with the role reader expire.
func (n *node) expireKey(t *testing.T, name string) {
	t.Helper()
	resp := n.request(t, "PUT", apiKeyPath(name), `{"role":"reader","notAfter":"2020-01-01T00:00:00Z"}`)
	if resp.status/100 != 2 {
		t.Fatal(resp)
	}
}

// TestRolloutLockOut checks that a failed group falls silent when its credential loses access, and
// that a new one with the same principal finds its record.
func TestRolloutLockOut(t *testing.T) {
	slowTest(t)
	t.Parallel()
	c, issuer := startWithIssuer(t)
	n := c.nodes[0]
	const bySecret, byJWT = `{"role":"reader"}`, `{"role":"reader","issuer":"pods","claims":{"sub":"NS"}}`
	tests := []struct{ ns, policy, method, query, body string }{
		{"revoked", bySecret, "DELETE", "", ""},
		{"rotated", bySecret, "PUT", "?rotate=0s", ""},
		{"expired", bySecret, "PUT", "", `{"role":"reader","notAfter":"2020-01-01T00:00:00Z"}`},
		{"narrowed", bySecret, "PUT", "", `{"role":"reader","namespaces":["other"]}`},
		{"jwt-revoked", byJWT, "DELETE", "", ""},
		{"jwt-claims", byJWT, "PUT", "", `{"role":"reader","claims":{"sub":"other"}}`},
	}
	grant := func(ns, policy string) string {
		if key := c.putAPIKey(ns, strings.ReplaceAll(policy, "NS", ns)); key != "" {
			return key
		}
		return issuer.sign(`{}`, "sub", ns, "exp", time.Now().Add(time.Hour).Unix())
	}

	played := make([]*playedInstance, len(tests))
	t.Run("lock", func(t *testing.T) {
		for i, test := range tests {
			t.Run(test.ns, func(t *testing.T) {
				t.Parallel()
				n.put(t, test.ns, "A", "good")
				played[i] = playInstance(t, n, grant(test.ns, test.policy), test.ns)
				n.put(t, test.ns, "A", "bad")
				played[i].reject(played[i].latest())
				if resp := n.request(t, test.method, "/api/v1/keys/"+test.ns+test.query, test.body); resp.status/100 != 2 {
					t.Fatal(resp)
				}
				n.waitForLockOut(t, test.ns)
				phrase := test.ns + " no longer has access"
				if test.ns == "expired" {
					phrase = "has expired"
				}
				for _, args := range [][]string{{"set", test.ns, "B=1", "-wait", "1m", "-rollback"}, {"programs", test.ns}, {"status"}} {
					want := 0
					if args[0] == "set" {
						want = 1
					}
					code, _, stderr := newShell(t, adminKey, n).run("", args...)
					isOnlyNamed := strings.Contains(stderr, phrase) && !strings.Contains(stderr, "failed at "+test.ns)
					if code != want || !isOnlyNamed {
						t.Errorf("%s: got status %d and %q, want %d and only the lock-out", args[0], code, stderr, want)
					}
				}
			})
		}
	})
	if t.Failed() {
		return
	}
	eventually(t, waitTimeout, func() error {
		if got := found(string(n.request(t, "GET", "/metrics", "").body), `confman_rollouts{state="\w+"} (\d+)`); fmt.Sprint(got) != "[0]" {
			return fmt.Errorf("got the gauges %v, want no alert", got)
		}
		return nil
	})

	n.stop()
	n.start()
	c.waitReady()
	for i, test := range tests {
		n.waitForLockOut(t, test.ns)
		n.request(t, "DELETE", "/api/v1/keys/"+test.ns, "")
		p, good := played[i], played[i].record.Good
		p.tb, p.key = t, grant(test.ns, test.policy)
		p.in.ID, p.in.instanceStatus = "r1-b", instanceStatus{Health: healthTrying}
		p.until(func(r groupView) bool { return r.Good.is(good) && r.Failure.Rejected != nil })
		if list := n.rollouts(t, adminKey, "namespace="+test.ns); list.LockedOut != nil {
			t.Errorf("%s: got %+v, want no lock-out after a check-in", test.ns, list)
		}
	}
}

// TestLockOutFollowsLastKey checks that a new leader judges a silent group by the API key that it
// used last, although no transition came after the change of key.
func TestLockOutFollowsLastKey(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	n.put(t, "web", "A", "good")
	p := playInstance(t, n, n.addKey(t, "web", "reader", "web"), "web")
	p.key = c.putAPIKey("next", `{"role":"reader","principal":"web"}`)
	p.until(func(groupView) bool { return true })
	eventually(t, waitTimeout, func() error {
		id := newTestRing([]apiKey{{Digest: hashKey(p.key)}}).keys[0].id
		if !strings.Contains(text(t, filepath.Join(n.data, "state.db")), id) {
			return errors.New("the store lacks the last API key")
		}
		return nil
	})
	n.request(t, "DELETE", "/api/v1/keys/next", "")
	n.stop()
	c.start()
	eventually(t, waitTimeout, func() error {
		if list := n.rollouts(t, adminKey, ""); len(list.LockedOut) != 1 {
			return fmt.Errorf("got %+v, want a group that is locked out", list)
		}
		return nil
	})
}

// TestExpiredToken follows a group from the renewal of its JWT, through its expiry and a change of
// leader, to the removal of its API key.
func TestExpiredToken(t *testing.T) {
	t.Parallel()
	c, issuer := startWithIssuer(t)
	n := c.nodes[0]
	n.put(t, "web", "A", "1")
	c.putAPIKey("web", `{"role":"reader","issuer":"pods","claims":{"sub":"web-pod"}}`)
	token := func(lifetime time.Duration) string {
		return issuer.sign(`{}`, "sub", "web-pod", "exp", time.Now().Add(lifetime).Unix())
	}
	p := playInstance(t, n, token(time.Hour), "web")
	p.key = token(0) // it is accepted for clockSkew
	p.until(func(groupView) bool { return true })
	n.waitForLockOut(t, "web")

	s := newShell(t, adminKey, n)
	s.wantExit(0, "", "status", "web-pod", "expired")
	s.wantExit(0, "", "set web A=1 -wait 1h")
	s.wantExit(1, "", "set web A=2 -wait 1h -now", "web-pod", "expired")
	n.stop()
	c.start()
	s.wantExit(1, "", "set web A=3 -wait 1h -rollback", "web-pod", "expired")
	if got := s.wantExit(0, "", "get web A"); got != "3" {
		t.Errorf("got %q, want the change kept", got)
	}
	s.wantExit(0, "", "key rm web")
	s.wantExit(1, "", "set web A=4 -wait 1h", "no longer has access")
}

// TestWaitForUnreachableGroups checks that -wait fails if its only group is locked out or cut off, and
// otherwise ignores that group.
func TestWaitForUnreachableGroups(t *testing.T) {
	slowTest(t)
	t.Parallel()
	c := startCluster(t, 1)
	n := c.nodes[0]
	played := map[string]*playedInstance{}
	for _, ns := range []string{"locked", "silent", "stopped", "finished"} {
		n.put(t, ns, "LEVEL", "1")
		n.put(t, "common", ns, "1")
	}
	for _, ns := range []string{"locked", "stopped", "finished", "silent"} {
		played[ns] = playInstance(t, n, n.addKey(t, ns, "reader", "common", ns), "common", ns)
	}
	played["stopped"].exit(exitStopped)
	played["finished"].exit(exitCrashed) // with status 0
	s := newShell(t, adminKey, n)
	s.wantExit(0, "", "key set locked -namespaces common,lcoked")
	startRolling(t, readerKey, n, "common")
	eventually(t, waitTimeout, func() error {
		if list := n.rollouts(t, adminKey, "namespace=common"); !list.Known || len(list.Items) != 1 || list.Items[0].State != rolloutComplete {
			return fmt.Errorf("got %+v, want only the healthy group", list)
		}
		return nil
	})

	for ns, want := range map[string]int{"locked": 1, "silent": 1, "stopped": 0, "finished": 0} {
		for _, flags := range []string{"", " -rollback", " -revert 1h"} {
			value := fmt.Sprint("v", len(flags))
			code, stdout, stderr := s.run("", strings.Fields("set "+ns+" LEVEL="+value+" -wait 1h"+flags)...)
			if code != want || strings.Contains(stdout, "up to date") || want == 1 && !strings.Contains(stderr, "API key "+ns) {
				t.Errorf("%s%s: got exit code %d, %q, %q; want %d", ns, flags, code, stdout, stderr, want)
			}
			if got := n.get(t, ns, "LEVEL").Value; got != value {
				t.Errorf("%s%s: got %s, want the change kept", ns, flags, got)
			}
		}
	}
	s.wantExit(0, "", "set common LEVEL=2 -wait 1h")

	n.stop()
	c.start()
	s.wantExit(1, "", "set silent LEVEL=last -wait 1h", "cut off")
	s.wantExit(0, "", "set stopped LEVEL=last -wait 1h")
}

// TestExpiredGroupBesideRejection checks that -rollback still waits for the other groups.
func TestExpiredGroupBesideRejection(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1).nodes[0]
	n.put(t, "web", "LEVEL", "1")
	playInstance(t, n, n.addKey(t, "old", "reader", "web"), "web")
	n.expireKey(t, "old")
	n.waitForLockOut(t, "web")
	startRolling(t, readerKey, n, "web")
	n.waitForRollout(t, "web", rolloutComplete, 1)

	s := newShell(t, adminKey, n)
	for _, level := range []string{"2", "bad"} {
		s.wantExit(1, "", "set web LEVEL="+level+" -wait 1h -rollback", "expired")
		if got := s.wantExit(0, "", "get web LEVEL"); got != "2" {
			t.Errorf("got %q after LEVEL=%s, want 2", got, level)
		}
	}
}

// An expiryWorld is a group of one instance with its leader, on a fake clock.
type expiryWorld struct {
	group  *trackedGroup
	since  time.Time // of the leader
	stored storedGroup
	writes int

	key     apiKey
	token   time.Time // the expiry of the instance's JWT; zero if it sends the secret of the API key
	in      checkIn
	isAlive bool
}

const expirySecret = "secret"

func (w *expiryWorld) changeLeader() {
	w.group = new(rolloutTable).newGroup(groupKey{}, references{{ns: "web"}}, "", w.stored.Record)
	w.group.inheritCredential(w.stored.groupCredential)
	w.since = time.Now()
}

// step lets a second go by, with a check-in if the instance can make one.
func (w *expiryWorld) step() {
	time.Sleep(time.Second)
	g := w.group
	ring := newTestRing(w.key.versions(time.Now()))
	who, err := ring.authenticate(&http.Request{Header: http.Header{"X-Api-Key": {expirySecret}}})
	isAdmitted := err == nil
	if !w.token.IsZero() {
		who.isJWT = true
		who.notAfter = w.token
		isAdmitted = time.Since(w.token) < clockSkew
	}
	if w.isAlive && isAdmitted {
		w.in.Seq++
		g.noteCredential(who)
		g.checkIn(w.in, []role{roleReader}, 1, time.Now())
	}
	w.isAlive = w.isAlive && w.in.Exit == ""

	g.noteLockOut(ring)
	g.decide(storeFacts{revision: 1, latest: revisions{1}}, w.since, time.Now())
	if record, _ := g.beginSave(time.Now()); record != nil {
		w.stored = storedGroup{groupCredential: g.credential, Record: *record}
		w.writes++
		g.endSave(*record, nil, time.Now())
		g.storedCredential = g.credential
	}
}

// TestExpirySchedules checks that a group counts as expired if, and only if, its instance was
// running at the expiry, whenever the leader changes.
func TestExpirySchedules(t *testing.T) {
	sequentialTest(t)
	t.Parallel()
	random := seededRand(t)
	for range rounds(200, 20000) {
		credential := pickOne(random, "API key", "rotated API key", "JWT")
		fate := pickOne(random, "runs", "renews", "stops", "ends", "is killed")
		election := 40 + random.IntN(80) // in seconds, like the times below
		const fateAt, expiryAt, end = 20, 70, 150
		synctest.Test(t, func(t *testing.T) {
			w := newExpiryWorld()
			if credential != "JWT" { // an API key can get its expiry after the group's last transition
				for range random.IntN(10) {
					w.step()
				}
			}
			w.setExpiry(credential, expiryAt*time.Second)
			for second := range end {
				if second == fateAt {
					w.writes = 0
					w.meet(fate, credential)
				}
				if second == election {
					w.changeLeader()
				}
				w.step()
			}
			schedule := fmt.Sprintf("%s, the instance %s, an election at %d s", credential, fate, election)
			if got := w.group.hasExpiredCredential(); got != (fate == "runs") {
				t.Errorf("%s: expired is %t", schedule, got)
			}
			if fate == "renews" && w.writes > 0 {
				t.Errorf("%s: got %d writes, want none", schedule, w.writes)
			}
			time.Sleep(groupMemory)
			w.step()
			if w.group.hasExpiredCredential() {
				t.Errorf("%s: the leader has not forgotten the group", schedule)
			}
		})
	}
}

func newExpiryWorld() *expiryWorld {
	w := &expiryWorld{isAlive: true}
	w.key = apiKey{Name: "web", Digest: hashKey(expirySecret), keyPolicy: keyPolicy{Role: "reader"}}
	w.in = checkIn{ID: "a", instanceStatus: instanceStatus{Running: revisions{1}, Health: healthOK}}
	w.changeLeader()
	return w
}

func (w *expiryWorld) setExpiry(credential string, lifetime time.Duration) {
	expiry := time.Now().Add(lifetime)
	switch credential {
	case "API key":
		w.key.NotAfter = new(formatUTCSeconds(expiry))
	case "rotated API key":
		w.key.Digest = hashKey("next")
		w.key.Old = []expiringKey{{hashKey(expirySecret), expiry}}
	case "JWT":
		w.token = expiry
	}
}

func (w *expiryWorld) meet(fate, credential string) {
	switch fate {
	case "renews":
		w.setExpiry(credential, 24*time.Hour)
	case "stops":
		w.in.setExit(exitStopped)
	case "ends":
		w.in.setExit(exitCrashed)
	case "is killed":
		w.isAlive = false
	}
}

// TestWaitDuringUnknownExpiry checks that a short -wait neither succeeds nor rolls back while a new
// leader cannot tell whether a token has been renewed.
func TestWaitDuringUnknownExpiry(t *testing.T) {
	t.Parallel()
	w := newExpiryWorld()
	w.stored.NotAfter = time.Now().Add(-time.Second)
	w.changeLeader()
	list := rolloutList{Known: true}
	new(rolloutTable).listGroup(&list, w.group, 0, 2)
	r := release{ns: "web", revision: 2}.judge(nil, nil, list)
	if r.failure() == "" || r.isUnsuccessful() {
		t.Errorf("got the failure %q and a rollback: %t; want only a failure", r.failure(), r.isUnsuccessful())
	}
}
