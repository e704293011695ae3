/* The status line: the cluster's health and how many more failures it tolerates. */

import { pluralize, joinNames } from "./format.js";
import { NO_LEADER, SHORT, countProblem, servingRegions, spareVoters } from "./regions.js";

const ELECTION_MS = 1000; // a shorter period without a leader is a normal election
const STATE_LABELS = {
  unreachable: "unreachable",
  stopped: "stopped",
  killed: "down",
  paused: "paused",
  partitioned: "partitioned",
  starting: "starting",
  damaged: "damaged",
};

const WRITES_REJECTED = "Reads are available; writes are rejected.";

/** While one of these checks has a problem, the page does not say what is tolerated. */
const UNCERTAIN_CHECKS = ["peer", "writes", "replication"];

const ADVICE = {
  noQuorum: "Start the nodes that are down, and check the network. See `kvorum status`.",
  diskFull: "Delete other files, enlarge the disk, or delete keys.",
  diskExhausted:
    "Make space on that disk: delete other files, or enlarge the disk. Do not stop another node.",
  diskHung: "Check the disks and the kernel's log. Do not stop another node.",
  other: "`kvorum doctor` says what to do.",
};

/** The node that the frame names as the leader, or null. */
export const findLeader = ({ nodes, leader }) => nodes.find(({ name }) => name === leader) ?? null;

/** The status line, as {sign, headline, rest, warning, advice}. `sign` is healthy, degraded or
    down. `map` is the region map, if there are sharded spaces. */
export function summary(frame, leaderlessMs, map = null) {
  const replicas = replicaSummary(frame, leaderlessMs, map);
  return frame.problems?.length ? withProblems(replicas, frame.problems) : replicas;
}

/** Put the problems of the whole cluster, such as alarms, before those of its replicas. */
function withProblems(replicas, problems) {
  // If the replicas show an outage, such as hung disks, it says more than the resulting stall.
  const named = problems.filter(({ check }) => check !== "writes" || replicas.sign !== "down");
  const headlines = named.map(({ detail }) => `${detail[0].toUpperCase()}${detail.slice(1)}.`);
  if (replicas.sign !== "healthy") headlines.push(replicas.headline);
  const headline = headlines.join(" ");
  const isUncertain = problems.some(({ check }) => UNCERTAIN_CHECKS.includes(check));
  const warning = isUncertain ? "" : replicas.warning;
  if (replicas.sign === "down") return { ...replicas, headline, warning };
  const advice = problems.map(({ fix }) => fix).join(" ");
  return problems.some((problem) => problem.refuses_writes)
    ? { ...replicas, sign: "down", headline, rest: "", warning, advice }
    : { ...replicas, sign: "degraded", headline, warning, advice };
}

function replicaSummary(frame, leaderlessMs, map) {
  const regions = servingRegions(map);
  const failing = new Set(frame.nodes.filter(hasFailingDisk).map((node) => node.name));
  const spareOf = ({ peers, quorum }) =>
    spareVoters({ peers: peers.filter((peer) => !failing.has(peer.node)), quorum });
  const spare = Math.min(...regions.filter((region) => region.leader).map(spareOf));
  const system = groupSummary(frame, leaderlessMs, spare);
  if (!regions.length) return system;
  if (system.sign === "down" && !findLeader(frame)) {
    const hasLeader = regions.some((region) => region.leader);
    return { ...system, warning: hasLeader ? "Regions with a leader keep running." : "" };
  }
  const [leaderless, short] = [countProblem(map, NO_LEADER), countProblem(map, SHORT)];
  if (leaderless) {
    const [verb, whose] = leaderless === 1 ? ["has", "Its"] : ["have", "Their"];
    const headline = `${pluralize(leaderless, "region")} ${verb} no leader.`;
    return down(headline, `${whose} keys are unavailable.`, ADVICE.noQuorum);
  }
  if (!short || system.sign !== "healthy") return system;
  const headline = `${pluralize(short, "region")} ${short === 1 ? "is" : "are"} ${SHORT}.`;
  return status("degraded", headline, "Writes are available.", system.warning);
}

/** The status of one Raft group. Other groups tolerate `spareMax` more failures. */
function groupSummary(frame, leaderlessMs, spareMax) {
  const voters = frame.nodes.filter((node) => node.member === "voter");
  const up = voters.filter((node) => node.state === "up");
  const { quorum } = frame;
  const leader = findLeader(frame);
  if (!leader && frame.leader_problem) {
    return down(`${frame.leader_problem.detail}.`, "", frame.leader_problem.fix);
  }
  if (up.length < quorum) return noQuorum(voters, up, quorum);
  const hung = up.filter((node) => node.disk_hung);
  if (up.length - hung.length < quorum) {
    return down(`Disk hung on ${nodeNames(hung)}.`, "Writes are blocked.", ADVICE.diskHung);
  }
  if (!leader) return noLeader(voters, leaderlessMs);

  const working = up.filter((node) => !hasFailingDisk(node));
  const exhausted = frame.nodes.filter((node) => node.state === "up" && node.disk_exhausted);
  const full = frame.nodes.filter((node) => node.disk_full);
  const withSpace = working.filter((node) => !node.disk_full);
  const rejectsWrites = full.includes(leader) || withSpace.length < quorum;
  const missing = frame.nodes.filter((node) => isMissing(node));
  const lagging = working.filter((node) => isBehind(node));
  const spare = Math.min(spareMax, working.length - lagging.length - quorum);
  if (exhausted.length) {
    const affected = frame.nodes.filter((node) => node.disk_full || exhausted.includes(node));
    const line = degraded(describeFull(affected), leader, spare, lagging);
    const refusal = rejectsWrites ? { sign: "down", rest: WRITES_REJECTED } : {};
    return { ...line, ...refusal, advice: ADVICE.diskExhausted };
  }
  if (full.length) return diskFull(full, leader, rejectsWrites);
  if (missing.length) return degraded(describeMissing(missing), leader, spare, lagging);
  const troubled = frame.nodes.filter((node) => node.problems.length);
  if (troubled.length) {
    return { ...degraded(describeProblem(troubled), leader, spare, lagging), advice: ADVICE.other };
  }
  return healthy(voters, leader, spare, lagging);
}

function healthy(voters, leader, spare, lagging) {
  if (voters.length === 1) {
    return status("healthy", "Healthy.", `${describeLeader(leader)}; the data is not replicated.`);
  }
  const rest = `${describeLeader(leader)}; ${voters.length} of ${voters.length} nodes are up.`;
  if (spare < 1) return status("healthy", "Healthy.", rest, noTolerance(lagging));
  return status("healthy", "Healthy.", rest, `Tolerates ${pluralize(spare, "failure")}.`);
}

function degraded(headline, leader, spare, lagging) {
  const warning =
    spare < 1 ? noTolerance(lagging) : `Tolerates ${pluralize(spare, "more failure")}.`;
  return status("degraded", headline, stillWritable(leader), warning);
}

function noTolerance(lagging) {
  const verb = lagging.length === 1 ? "catches" : "catch";
  const until = lagging.length ? ` until ${nodeNames(lagging)} ${verb} up` : "";
  return `Cannot tolerate another failure${until}.`;
}

function noLeader(voters, leaderlessMs) {
  const missing = voters.filter((node) => isMissing(node));
  const rest = "Writes are blocked until a leader is elected.";
  if (leaderlessMs >= ELECTION_MS) return down("No leader.", rest, ADVICE.noQuorum);
  return missing.length
    ? status("degraded", describeMissing(missing), rest)
    : status("healthy", "Election in progress.", rest);
}

function noQuorum(voters, up, quorum) {
  const verb = up.length === 1 ? "is" : "are";
  const rest = `${up.length} of ${voters.length} nodes ${verb} up; writes need ${quorum}.`;
  return down("No quorum.", rest, ADVICE.noQuorum);
}

function diskFull(full, leader, rejectsWrites) {
  const headline = describeFull(full);
  return rejectsWrites
    ? down(headline, WRITES_REJECTED, ADVICE.diskFull)
    : { ...status("degraded", headline, stillWritable(leader)), advice: ADVICE.diskFull };
}

function describeMissing(missing) {
  const [{ state }] = missing;
  const label = missing.every((node) => node.state === state) && STATE_LABELS[state];
  return `${nodeNames(missing)} ${missing.length === 1 ? "is" : "are"} ${label || "unavailable"}.`;
}

/** The first node's most serious problem, with the names of all nodes that have it. */
function describeProblem(troubled) {
  const [problem] = troubled[0].problems;
  const affected = troubled.filter((node) => node.problems.includes(problem));
  return `${nodeNames(affected)}: ${problem}.`;
}

const describeFull = (nodes) => `Disk full on ${nodeNames(nodes)}.`;
const describeLeader = (leader) => `${leader.name} is the leader in term ${leader.term}`;
const stillWritable = (leader) => `Writes are available; ${leader.name} is the leader.`;
const nodeNames = (nodes) => joinNames(nodes.map((node) => node.name));

const isMissing = (node) => node.state !== "up" && !["removed", "unknown"].includes(node.member);
const hasFailingDisk = (node) => node.disk_hung || node.disk_exhausted;
const isBehind = (node) => node.snapshot !== null || node.lag_ms > 5000;
const status = (sign, headline, rest, warning = "") => ({ sign, headline, rest, warning });
const down = (headline, rest, advice) => ({ ...status("down", headline, rest), advice });
