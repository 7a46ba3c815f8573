package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/launch"
	"github.com/localsnap/localsnap/internal/sleep"
)

const user = "kubernetes"

// A cluster has three nodes and a driver, each in a process of its own.
type cluster struct {
	dir        string
	port       int
	nodes      []*launch.Process
	driver     *launch.Process
	conn       *grpc.ClientConn
	api        *client.Client
	controller csi.ControllerClient
}

// startCluster returns a cluster that the caller must close.
func startCluster(ctx context.Context) (_ *cluster, err error) {
	c := new(cluster)
	if c.port, err = launch.FreePorts(); err != nil {
		return nil, err
	}
	if c.dir, err = os.MkdirTemp("", "fleetbench-"); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			c.close()
		}
	}()

	c.api = client.New(c.server())
	for range 3 {
		if err := c.addNode(ctx); err != nil {
			return nil, err
		}
	}

	socket := filepath.Join(c.dir, "csi.sock")
	if c.driver, err = c.start("driver", "csi", "--listen", socket, "--servers", c.server(), "--user", user); err != nil {
		return nil, err
	}
	if c.conn, err = grpc.NewClient("unix:"+socket, grpc.WithTransportCredentials(insecure.NewCredentials())); err != nil {
		return nil, err
	}
	c.controller = csi.NewControllerClient(c.conn)
	return c, nil
}

func (c *cluster) close() {
	if c.conn != nil {
		c.conn.Close()
	}
	if c.driver != nil {
		c.driver.Kill()
	}
	for _, node := range c.nodes {
		node.Kill()
	}
	os.RemoveAll(c.dir)
}

func (c *cluster) server() string { return fmt.Sprint("127.0.0.1:", c.port) }

func (c *cluster) nbdPort() int { return c.port + 40 }

func (c *cluster) start(name string, args ...string) (*launch.Process, error) {
	return launch.Start(exec.Command(*binary, args...), filepath.Join(c.dir, name+".log"))
}

// addNode starts a node, and waits for its drive. The first three nodes are metadata servers too.
func (c *cluster) addNode(ctx context.Context) error {
	number := len(c.nodes) + 1
	name, address := fmt.Sprint("n", number), fmt.Sprint("127.0.0.", number)
	args := []string{
		"node", "--data", filepath.Join(c.dir, name), "--id", name, "--host", name, "--address", address, "--port", fmt.Sprint(c.port),
		"--nbd-host", address, "--nbd-port", fmt.Sprint(c.nbdPort()),
	}
	switch {
	case number == 1:
		args = append(args, "--bootstrap")
	case number <= 3:
		args = append(args, "--servers", c.server())
	default:
		args = append(args, "--servers", c.server(), "--role", "chunkserver")
	}

	node, err := c.start(name, args...)
	if err != nil {
		return err
	}
	c.nodes = append(c.nodes, node)

	return sleep.Until(ctx, pollPause, func() (bool, error) {
		if !node.Running() {
			output, _ := os.ReadFile(filepath.Join(c.dir, name+".log")) // the exit is an error even without its log
			return false, fmt.Errorf("node %s has exited: %v\n%s", name, node.Wait(), output)
		}

		attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		found, err := c.api.ListChunkservers(attempt, client.ListChunkserversRequest{})
		return err == nil && len(found.Chunkservers) == number, nil
	})
}

// replaceDrive adds a fourth node, and waits until that has taken all replicas of the third.
func (c *cluster) replaceDrive(ctx context.Context) error {
	const old = 3
	if err := c.addNode(ctx); err != nil {
		return err
	}
	if err := c.api.DrainChunkserver(ctx, client.DrainChunkserverRequest{ID: old}); err != nil {
		return err
	}

	return sleep.Until(ctx, pollPause, func() (bool, error) {
		found, err := c.api.ListChunkservers(ctx, client.ListChunkserversRequest{})
		return slices.ContainsFunc(found.Chunkservers, func(s client.Chunkserver) bool { return s.ID == old && s.Copysets == 0 }), err
	})
}

// cpuTimes are the user and system times of all nodes, and of the driver.
type cpuTimes struct{ cluster, driver time.Duration }

func (c *cluster) cpuTimes() (t cpuTimes, err error) {
	t.driver, err = c.driver.CPUTime()
	for _, node := range c.nodes {
		used, failed := node.CPUTime()
		t.cluster, err = t.cluster+used, errors.Join(err, failed)
	}
	return t, err
}

// settle waits until the nodes use less than a tenth of a core, and returns the times so far.
func (c *cluster) settle(ctx context.Context) (cpuTimes, error) {
	const interval = time.Second
	for {
		before, beforeErr := c.cpuTimes()
		sleepErr := sleep.For(ctx, interval)
		after, afterErr := c.cpuTimes()

		idle := after.cluster-before.cluster < interval/10
		if err := errors.Join(beforeErr, sleepErr, afterErr); err != nil || idle {
			return after, err
		}
	}
}

// cost returns the CPU time of a step, including the work that it leaves to the background.
func (c *cluster) cost(ctx context.Context, step func() error) (cpuTimes, error) {
	before, err := c.settle(ctx)
	if err != nil {
		return cpuTimes{}, err
	}
	if err := step(); err != nil {
		return cpuTimes{}, err
	}

	after, err := c.settle(ctx)
	return cpuTimes{after.cluster - before.cluster, after.driver - before.driver}, err
}
