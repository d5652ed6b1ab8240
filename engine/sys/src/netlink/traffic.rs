//! Traffic control: token buckets, and filters that redirect the packets of a link.

use super::{
    Message, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, NetlinkError, NetlinkSocket, Request,
    attribute, text_of, u32_of,
};

const RTM_NEWQDISC: u16 = 36;
const RTM_GETQDISC: u16 = 38;
const RTM_NEWTFILTER: u16 = 44;
const RTM_DELTFILTER: u16 = 45;
const RTM_GETTFILTER: u16 = 46;
const TCA_KIND: u16 = 1;
const TCA_OPTIONS: u16 = 2;
const TCA_TBF_PARMS: u16 = 1;
const TCA_TBF_RATE64: u16 = 4;
const TCA_TBF_BURST: u16 = 6;
const TCA_U32_SEL: u16 = 5;
const TCA_U32_ACT: u16 = 7;
const TCA_BPF_ACT: u16 = 1;
const TCA_BPF_OPS_LEN: u16 = 4;
const TCA_BPF_OPS: u16 = 5;
const TCA_ACT_KIND: u16 = 1;
const TCA_ACT_OPTIONS: u16 = 2;
const TCA_MIRRED_PARMS: u16 = 2;
const TCA_EGRESS_REDIR: u32 = 1;
const TCA_INGRESS_REDIR: u32 = 3;
const TC_ACT_STOLEN: u32 = 4;
const TC_U32_TERMINAL: u8 = 1;
const TC_LINKLAYER_ETHERNET: u8 = 1;
const TC_H_ROOT: u32 = 0xffff_ffff;
const TC_H_CLSACT: u32 = 0xffff_fff1;
const CLSACT_HANDLE: u32 = 0xffff_0000;
const BUCKET_HANDLE: u32 = 0x0001_0000;
const ETH_P_ALL: u16 = 3;
const BPF_LOAD_WORD: u16 = 0x20;
const BPF_JUMP_IF_EQUAL: u16 = 0x15;
const BPF_RETURN: u16 = 0x06;
/// `SKF_AD_OFF + SKF_AD_MARK`, the offset at which a program of classic BPF reads the packet's mark.
const BPF_MARK: u32 = 0xffff_f014;
/// Size of `struct tcmsg`.
const HEADER_BYTES: usize = 20;

/// The point at which a filter sees the packets of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hook {
    Receive,
    Send,
}

impl Hook {
    const fn parent(self) -> u32 {
        match self {
            Self::Receive => 0xffff_fff2,
            Self::Send => 0xffff_fff3,
        }
    }

    /// Both hooks of a link share the tables of `u32`. With equal priorities, the kernel would list
    /// each filter for both hooks.
    const fn priority(self) -> u32 {
        match self {
            Self::Receive => 1,
            Self::Send => 2,
        }
    }
}

/// A queue that sends at a limited rate (`tbf`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenBucket {
    pub bytes_per_second: u64,
    /// The queue drops packets that exceed this length.
    pub queue_bytes: u32,
}

fn header(link: u32, handle: u32, parent: u32, info: u32) -> Vec<u8> {
    words(&[0, link, handle, parent, info])
}

fn words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_ne_bytes()).collect()
}

/// Returns a request that gives a link a token bucket, or changes its bucket. After a pause,
/// `burst_bytes` pass at once. Longer packets are split if they are GSO packets, and otherwise dropped.
/// A longer packet that already waits blocks the queue forever, so deactivate the link first.
pub fn put_bucket(link: u32, bucket: TokenBucket, burst_bytes: u32) -> Request {
    // `struct tc_tbf_qopt`: the rate, the unused peak rate, the queue's length, and two unused times.
    let mut parameters = vec![0, TC_LINKLAYER_ETHERNET, 0, 0, 0, 0, 0, 0];
    let short_rate = u32::try_from(bucket.bytes_per_second).unwrap_or(u32::MAX);
    parameters.extend(words(&[short_rate, 0, 0, 0, bucket.queue_bytes, 0, 0]));

    let what = "create a token bucket (module sch_tbf)";
    Request::new(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_REPLACE, what)
        .body(&header(link, BUCKET_HANDLE, TC_H_ROOT, 0))
        .attr_str(TCA_KIND, "tbf")
        .nest(TCA_OPTIONS, |options| {
            options.put(TCA_TBF_PARMS, &parameters);
            options.put(TCA_TBF_RATE64, &bucket.bytes_per_second.to_ne_bytes());
            options.put_u32(TCA_TBF_BURST, burst_bytes);
        })
}

/// Returns the token buckets of the namespace, each with the index of its link.
pub fn list_buckets(socket: &mut NetlinkSocket) -> Result<Vec<(u32, TokenBucket)>, NetlinkError> {
    let request = Request::new(RTM_GETQDISC, 0, "list queues").body(&header(0, 0, 0, 0));
    let queues = socket.dump(&request)?;
    Ok(queues.iter().filter_map(parse_bucket).collect())
}

fn parse_bucket(message: &Message) -> Option<(u32, TokenBucket)> {
    let options = options_of(message, "tbf")?;
    let parameters = attribute(options, TCA_TBF_PARMS)?;
    let short_rate = u32_of(parameters.get(8..)?);
    let long_rate = attribute(options, TCA_TBF_RATE64).and_then(<[u8]>::first_chunk);
    let bucket = TokenBucket {
        bytes_per_second: long_rate.map_or(short_rate.into(), |rate| u64::from_ne_bytes(*rate)),
        queue_bytes: u32_of(parameters.get(24..)?),
    };
    Some((u32_of(message.body.get(4..)?), bucket))
}

/// Returns a request that gives a link both hooks for filters, unless the link has them.
pub fn put_hooks(link: u32) -> Request {
    let what = "prepare a link for filters (module sch_ingress)";
    Request::new(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_REPLACE, what)
        .body(&header(link, CLSACT_HANDLE, TC_H_CLSACT, 0))
        .attr_str(TCA_KIND, "clsact")
}

/// Returns a request that removes all filters of a hook.
pub fn clear_hook(link: u32, hook: Hook) -> Request {
    let what = format!("remove the filters of link {link}");
    Request::new(RTM_DELTFILTER, 0, what).body(&header(link, 0, hook.parent(), 0))
}

/// Returns a request that sends all packets of a hook through the link `target`.
pub fn add_redirect(link: u32, hook: Hook, target: u32) -> Request {
    // `struct tc_u32_sel` with one key of zeros, which matches every packet. More kernels have
    // `u32` than `matchall`.
    let mut selector = [0; 32];
    selector[0] = TC_U32_TERMINAL;
    selector[2] = 1;

    let priority_and_protocol = hook.priority() << 16 | u32::from(ETH_P_ALL.to_be());
    let what = "redirect packets (modules cls_u32 and act_mirred)";
    Request::new(RTM_NEWTFILTER, NLM_F_CREATE | NLM_F_EXCL, what)
        .body(&header(link, 0, hook.parent(), priority_and_protocol))
        .attr_str(TCA_KIND, "u32")
        .nest(TCA_OPTIONS, |options| {
            options.put(TCA_U32_SEL, &selector);
            options.put_nest(TCA_U32_ACT, |actions| {
                put_redirect(actions, TCA_EGRESS_REDIR, target)
            });
        })
}

fn put_redirect(actions: &mut Request, direction: u32, target: u32) {
    // `struct tc_mirred`.
    let redirect = words(&[0, 0, TC_ACT_STOLEN, 0, 0, direction, target]);
    actions.put_nest(1, |action| {
        action.put_str(TCA_ACT_KIND, "mirred");
        action.put_nest(TCA_ACT_OPTIONS, |options| {
            options.put(TCA_MIRRED_PARMS, &redirect);
        });
    });
}

/// The filters of one priority that hand a link's marked packets to other links, as if these had received them.
#[derive(Debug, Clone, Copy)]
pub struct MarkFilters {
    pub link: u32,
    pub priority: u16,
}

impl MarkFilters {
    /// A filter has its mark as its handle.
    fn header(self, mark: u32) -> Vec<u8> {
        let priority_and_protocol = u32::from(self.priority) << 16 | u32::from(ETH_P_ALL.to_be());
        header(
            self.link,
            mark,
            Hook::Receive.parent(),
            priority_and_protocol,
        )
    }

    /// Returns a request that hands the packets with this mark, which is not 0, to the link `target`. The filter is a
    /// program of classic BPF, because not all kernels let `u32` compare marks.
    pub fn add(self, mark: u32, target: u32) -> Request {
        let program = [
            instruction(BPF_LOAD_WORD, 0, BPF_MARK),
            instruction(BPF_JUMP_IF_EQUAL, 1, mark),
            instruction(BPF_RETURN, 0, u32::MAX),
            instruction(BPF_RETURN, 0, 0),
        ];
        let what = "redirect marked packets (modules cls_bpf and act_mirred)";
        Request::new(RTM_NEWTFILTER, NLM_F_CREATE | NLM_F_EXCL, what)
            .body(&self.header(mark))
            .attr_str(TCA_KIND, "bpf")
            .nest(TCA_OPTIONS, |options| {
                options.put(TCA_BPF_OPS_LEN, &4_u16.to_ne_bytes());
                options.put(TCA_BPF_OPS, &program.concat());
                options.put_nest(TCA_BPF_ACT, |actions| {
                    put_redirect(actions, TCA_INGRESS_REDIR, target)
                });
            })
    }

    pub fn remove(self, mark: u32) -> Request {
        let what = format!("remove a filter of link {}", self.link);
        Request::new(RTM_DELTFILTER, 0, what).body(&self.header(mark))
    }

    /// Returns the mark of each filter with the index of its target, which is 0 if that link was removed.
    pub fn list(self, socket: &mut NetlinkSocket) -> Result<Vec<(u32, u32)>, NetlinkError> {
        let what = format!("list the filters of link {}", self.link);
        let request = Request::new(RTM_GETTFILTER, 0, what).body(&self.header(0));
        let parse = |message: &Message| {
            let target = parse_redirect(message, "bpf", TCA_BPF_ACT)?;
            Some((u32_of(message.body.get(8..)?), target))
        };
        Ok(socket.dump(&request)?.iter().filter_map(parse).collect())
    }
}

/// Returns a `struct sock_filter`. A comparison that fails skips `skipped` instructions.
fn instruction(code: u16, skipped: u8, operand: u32) -> Vec<u8> {
    let mut bytes = code.to_ne_bytes().to_vec();
    bytes.extend([0, skipped]);
    bytes.extend(operand.to_ne_bytes());
    bytes
}

/// Returns the index of the link to which a hook redirects its packets; 0 if that link was removed.
pub fn find_redirect(
    socket: &mut NetlinkSocket,
    link: u32,
    hook: Hook,
) -> Result<Option<u32>, NetlinkError> {
    let what = format!("list the filters of link {link}");
    let request = Request::new(RTM_GETTFILTER, 0, what).body(&header(link, 0, hook.parent(), 0));
    let parse = |message: &Message| parse_redirect(message, "u32", TCA_U32_ACT);
    Ok(socket.dump(&request)?.iter().find_map(parse))
}

/// `actions` is the attribute in which a filter of this `kind` has its actions.
fn parse_redirect(message: &Message, kind: &str, actions: u16) -> Option<u32> {
    let path = [actions, 1, TCA_ACT_OPTIONS, TCA_MIRRED_PARMS];
    let options = options_of(message, kind)?;
    let redirect = path.into_iter().try_fold(options, attribute)?;
    redirect.get(24..).map(u32_of)
}

/// Returns the options of a queue or a filter if it is of this kind.
fn options_of<'a>(message: &'a Message, kind: &str) -> Option<&'a [u8]> {
    let all = message.body.get(HEADER_BYTES..)?;
    let is_of_kind = text_of(attribute(all, TCA_KIND)?) == kind;
    attribute(all, TCA_OPTIONS).filter(|_| is_of_kind)
}
