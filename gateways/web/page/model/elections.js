/* Animates elections slowly enough to follow. A real election takes about 5 ms. Here each message
   travels for half a second and leaves only after the messages that caused it have arrived. During
   the animation, nodes are shown in the state they had at that step. */

const VOTE_TRAVEL_MS = 500;
const PAUSE_MS = 150; // between the last message and showing the current state
const LOST_MS = 1000;
const DELAY_MS_MAX = 5000; // messages that would be delayed longer than this are skipped

export class Elections {
  #campaigns = []; // recent campaigns, oldest first
  #lost = new Map(); // "PreVote node1 node2" -> when a lost message was last drawn
  #received = new Map(); // node -> [{at, arrives}]: real and animated arrival times

  /** Add a PreVote or RequestVote request or reply. Returns its marker, or null to skip it. */
  add(message, now, before) {
    const received = this.#received.get(message.from) ?? [];
    const causes = received.filter(
      (item) => item.at <= message.at && item.arrives > now - DELAY_MS_MAX,
    );
    const start = Math.max(now, ...causes.map((item) => item.arrives));
    if (start > now + DELAY_MS_MAX) return null;
    const arrives = start + VOTE_TRAVEL_MS;
    if (!message.lost) this.#receive(message.to, { at: message.received_at, arrives });
    if (message.reply) this.#onVote(message, arrives);
    else this.#onRequest(message, start, before);
    if (message.lost && this.#isRepeated(message, now)) return null;
    return {
      from: message.from,
      to: message.to,
      kind: markerKind(message),
      term: message.term,
      start,
      travel: VOTE_TRAVEL_MS,
      lost: message.lost,
      reply: message.reply,
    };
  }

  /** A node's state in the election being animated ({role, term, ...}), or null. */
  animatedState(name, now) {
    for (const campaign of this.#running(now)) {
      if (campaign.node === name) return candidateState(campaign, now);
      const arrives = campaign.reached.get(name);
      const before = campaign.before.get(name);
      if (arrives && before && now < arrives)
        return { role: "follower", term: before.term, leader: null };
      if (arrives && now < campaign.ends)
        return { role: "follower", term: campaign.term, leader: null };
    }
    return null;
  }

  /** The time at which logs are frozen, so that new entries appear only after the election. */
  logsUntil(now) {
    return Math.min(Infinity, ...this.#running(now).map((campaign) => campaign.at));
  }

  /** Whether an election is being animated. Other messages are hidden meanwhile. */
  isAnimating(now) {
    return this.#running(now).length > 0;
  }

  /** The campaigns being animated. They need a vote, since a partitioned node campaigns forever. */
  #running(now) {
    this.#campaigns = this.#campaigns.filter((item) => item.ends > now - DELAY_MS_MAX);
    return this.#campaigns.filter((item) => item.hasVote && now >= item.starts && now < item.ends);
  }

  /** A partitioned node sends several requests per second. Draw at most one per second. */
  #isRepeated(message, now) {
    const key = `${message.rpc} ${message.from} ${message.to}`;
    const isRepeated = now < (this.#lost.get(key) ?? -Infinity) + LOST_MS;
    if (!isRepeated) this.#lost.set(key, now);
    return isRepeated;
  }

  #receive(node, arrival) {
    const received = this.#received.get(node) ?? [];
    this.#received.set(node, [...received.slice(-20), arrival]);
  }

  #onRequest(message, start, before) {
    const key = `${message.rpc} ${message.to}`;
    let campaign = this.#campaigns.findLast((item) => item.node === message.from);
    if (!campaign || campaign.sent.has(key)) {
      campaign = newCampaign(message, start, before); // a repeated request is a new attempt
      this.#campaigns.push(campaign);
    }
    campaign.sent.add(key);
    campaign.recipients.add(message.to);
    campaign.ends = Math.max(campaign.ends, start + 2 * VOTE_TRAVEL_MS + PAUSE_MS);
    if (message.rpc !== "RequestVote") return;
    campaign.term = message.term;
    campaign.requestsAt = Math.min(campaign.requestsAt, start);
    if (!message.lost) campaign.reached.set(message.to, start + VOTE_TRAVEL_MS);
  }

  #onVote(message, arrives) {
    const campaign = this.#campaigns.findLast((item) => item.node === message.to);
    if (!campaign) return;
    campaign.hasVote ||= message.fields.voteGranted;
    campaign.ends = Math.max(campaign.ends, arrives + PAUSE_MS);
    if (message.rpc !== "RequestVote") return;
    campaign.votes.set(message.from, { arrives, granted: message.fields.voteGranted });
  }
}

const newCampaign = (message, start, before) => ({
  node: message.from,
  term: message.term,
  at: message.at, // real time
  starts: start, // this and the next two are animation times
  requestsAt: Infinity,
  ends: start,
  before, // each node's state before the campaign
  sent: new Set(),
  recipients: new Set(),
  votes: new Map(),
  reached: new Map(), // when each node learns of the new term
  hasVote: false,
});

function candidateState(campaign, now) {
  const isCandidate = now >= campaign.requestsAt;
  const votes = [...campaign.recipients].map((name) => {
    const vote = campaign.votes.get(name);
    if (!vote || now < vote.arrives) return "pending";
    return vote.granted ? "granted" : "rejected";
  });
  return {
    role: isCandidate ? "candidate" : "pre-candidate",
    term: isCandidate ? campaign.term : (campaign.before.get(campaign.node)?.term ?? campaign.term),
    votes: isCandidate ? ["granted", ...votes] : null,
  };
}

function markerKind(message) {
  if (!message.reply) return message.rpc === "PreVote" ? "prevote" : "request";
  const granted = message.fields.voteGranted ? "vote" : "vote_rejected";
  if (message.rpc !== "PreVote") return granted;
  return granted === "vote" ? "prevote_granted" : "prevote_rejected";
}
