package compat

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/pkg/v3/expect"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
)

// The traffic must create this many revisions before, during and after each fault.
const revisionsPerPhase = 50

type members = []e2e.EtcdProcess

// A fault returns once it has been repaired.
type fault func(context.Context, members) error

var (
	killLeader    = onOne(kill, true)
	killFollower  = onOne(kill, false)
	pauseLeader   = onOne(pause, true)
	pauseFollower = onOne(pause, false)
)

// A failure takes the victims down, and brings them back after calling meanwhile.
type failure func(ctx context.Context, victims members, meanwhile func() error) error

func onOne(fail failure, wantsLeader bool) fault {
	return func(ctx context.Context, all members) error {
		var victim int
		err := poll(ctx, all, "find a victim", func(ctx context.Context, c *clientv3.Client) bool {
			victim = slices.IndexFunc(c.Endpoints(), func(endpoint string) bool {
				status, err := c.Status(ctx, endpoint)
				return err == nil && (status.Leader == status.Header.MemberId) == wantsLeader
			})
			return victim >= 0
		})
		if err != nil {
			return err
		}
		others := slices.Concat(all[:victim], all[victim+1:])
		return fail(ctx, all[victim:victim+1], func() error { return awaitWrites(ctx, others) })
	}
}

func killAll(ctx context.Context, all members) error {
	return kill(ctx, all, func() error { return nil })
}

func kill(ctx context.Context, victims members, meanwhile func() error) error {
	for _, victim := range victims {
		if err := victim.Kill(); err != nil {
			return err
		}
	}
	for _, victim := range victims {
		if err := victim.Wait(ctx); err != nil {
			return err
		}
	}
	if err := meanwhile(); err != nil {
		return err
	}
	var starting errgroup.Group // together, because a member is ready only with a quorum
	for _, victim := range victims {
		starting.Go(func() error { return victim.Start(ctx) })
	}
	return starting.Wait()
}

func pause(_ context.Context, victims members, meanwhile func() error) error {
	if err := signalWithChildren(victims, syscall.SIGSTOP); err != nil {
		return err
	}
	return errors.Join(meanwhile(), signalWithChildren(victims, syscall.SIGCONT))
}

// The adapter's process is only the gateway. Its child, the node, would remain the leader.
func signalWithChildren(victims members, signal syscall.Signal) error {
	for _, victim := range victims {
		parent := strconv.Itoa(victim.Logs().(*expect.ExpectProcess).Pid())
		children, err := exec.Command("pgrep", "-P", parent).Output()
		if exit, ok := errors.AsType[*exec.ExitError](err); err != nil && (!ok || exit.ExitCode() != 1) {
			return err // 1 means that there are no children
		}
		for _, text := range append(strings.Fields(string(children)), parent) {
			pid, err := strconv.Atoi(text)
			if err != nil {
				return err
			}
			if err := syscall.Kill(pid, signal); err != nil {
				return err
			}
		}
	}
	return nil
}

// awaitWrites waits until each of the members has served a read of revisionsPerPhase new revisions.
func awaitWrites(ctx context.Context, serving members) error {
	var goal int64
	for i, member := range serving {
		what := "see new writes at " + member.Config().Name
		err := poll(ctx, serving[i:i+1], what, func(ctx context.Context, c *clientv3.Client) bool {
			response, err := c.Get(ctx, "probe")
			if err == nil && goal == 0 {
				goal = response.Header.Revision + revisionsPerPhase
			}
			return err == nil && response.Header.Revision >= goal
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func poll(
	ctx context.Context, at members, what string, isDone func(context.Context, *clientv3.Client) bool,
) error {
	config := clientv3.Config{Logger: zap.NewNop()}
	for _, member := range at {
		config.Endpoints = append(config.Endpoints, member.Config().ClientURL)
	}
	c, err := clientv3.New(config)
	if err != nil {
		return err
	}
	defer c.Close()
	for !isDone(ctx, c) {
		select {
		case <-ctx.Done():
			return fmt.Errorf("did not %s: %w", what, ctx.Err())
		case <-time.After(50 * time.Millisecond):
		}
	}
	return nil
}
