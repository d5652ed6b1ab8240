// The members of the API's answers that the pages read. deploy/api-types describes them.

export interface Summary {
  Nodes: Node[];
  Services: Service[];
}

export interface Amount {
  Total: number;
  Reserved: number;
  Used?: number | null;
}

interface Health {
  State: string;
  Urgency: "bad" | "warn" | "busy" | "idle" | "good";
  Reason?: string;
}

export interface Node {
  ID: string;
  Name: string;
  State: string;
  Availability: string;
  Addr: string | null;
  Manager: { Leader?: boolean; Reachability: string; Addr: string } | null;
  Tasks: number;
  NanoCpus: Amount;
  MemoryBytes: Amount;
  Health: Health;
}

export interface NodeDetails {
  CreatedAt: string;
  Spec: { Labels: Record<string, string> };
  Description: {
    Platform?: { OS?: string; Architecture?: string };
    Engine?: { EngineVersion?: string };
  };
}

export interface NodeUsage {
  ID: string;
  Cpus: Amount;
  MemoryBytes: Amount;
  DiskBytes: Amount;
  Error?: string;
}

export interface Drain {
  Deadline: string | null;
  Tasks: { ID: string; Name: string; Message: string }[];
  Volumes: Volume[];
}

export interface Volume {
  ID: string;
  Name: string;
  /** A daemon of release 0.5 sends neither kind nor path. */
  Kind?: "named" | "unnamed" | "bind";
  Path?: string;
  NodeID: string;
  Node: string;
  State: string;
  Message: string;
  Services: string[];
  /** Empty for a copy. */
  Urgency: Health["Urgency"] | "";
  SizeBytes: number | null;
  Standbys: { Node: string; CopiedAt: string }[];
  BackedUpAt: string;
  Move: (Progress & { Node: string }) | null;
  MoveError: string;
}

export interface Progress {
  DoneBytes: number;
  TotalBytes: number;
}

export interface Backup {
  ID: string;
  Target: string;
  CreatedAt: string;
  Service: string;
  Slot: string;
  Volumes: string[];
  SizeBytes: number;
}

export interface BackupEvent extends Progress {
  Name: string;
  Step: string;
  Message: string;
  Error: string;
  IsEnd: boolean;
}

/** The object of a problem or a finding. The cluster has no name. */
export interface Subject {
  Kind: string;
  Name: string;
}

export interface Problem {
  ID: string;
  Kind: string;
  Urgency: "bad" | "warn";
  Object: Subject;
  Since: string | null;
  Cause: string;
  Next: string;
  MutedUntil: string | null;
}

export interface DoctorFinding {
  Check: string;
  Severity: "error" | "warning" | "note";
  Message: string;
  Object: Subject;
  Detail: string;
  Cure: string;
  FileCure?: string;
  RestartsTasks?: boolean;
}

export interface DoctorReport {
  Nodes: string[];
  Findings: DoctorFinding[];
}

export interface Service {
  ID: string;
  Name: string;
  Stack: string | null;
  Image: string;
  Mode: "replicated" | "global" | "replicated-job" | "global-job";
  RunningTasks: number;
  DesiredTasks: number;
  CompletedTasks: number;
  Update: {
    State: string;
    Message: string;
    Hold: "canary" | "user" | null;
  } | null;
  RunState: string | null;
  Health: Health;
  Error: string | null;
}

export interface Mount {
  Type: string;
  Source?: string;
  Target: string;
  ReadOnly?: boolean;
  VolumeOptions?: { DriverConfig?: object };
}

export interface FileTarget {
  Name: string;
}

export interface Resources {
  NanoCPUs?: number;
  MemoryBytes?: number;
  Pids?: number;
}

export interface ServiceSpec {
  Labels: Record<string, string>;
  TaskTemplate: {
    ContainerSpec: {
      Image: string;
      Mounts?: Mount[];
      Secrets?: { SecretName: string; File: FileTarget | null }[];
      Configs?: { ConfigName: string; File?: FileTarget }[];
    };
    Resources?: { Limits?: Resources; Reservations?: Resources };
    Placement?: { Constraints?: string[] };
  };
}

export interface JobRun {
  Iteration: number;
  State: string;
  ScheduledFor?: string;
  StartedAt: string;
  EndedAt?: string;
  Error?: string;
}

export interface ServiceDetails {
  CreatedAt: string;
  Spec: ServiceSpec;
  Endpoint: { Ports?: { PublishedPort?: number; TargetPort: number; Protocol: string }[] };
  JobStatus?: { NextExecution?: string; Queued?: string; LastSkipped?: string; Runs?: JobRun[] };
}

export interface SpecChange {
  Field: string;
  Old: string;
  New: string;
  Removed: string[];
  Added: string[];
}

export interface Revision {
  Number: number;
  CreatedAt: string;
  Author?: string;
  ClaimedAuthor?: string;
  ChangeMessage?: string;
  Outcome: string;
  Message: string;
  Spec: ServiceSpec;
  Changes: SpecChange[] | null;
  IsRollbackTarget?: boolean;
}

export interface Finding {
  Severity: "problem" | "waiting" | "note";
  Message: string;
  Advice: string;
  Exclusions: { Message: string }[];
  Evidence: { HealthCheck: { Output: string } | null; LogLines: string[]; Error: string } | null;
}

export interface UsagePoint {
  Time: number;
  Cpus: number;
  MemoryBytes: number;
  ReceivedBytesPerSecond: number;
  SentBytesPerSecond: number;
  /** Absent if the service has no routes. */
  Requests?: RequestRates;
}

export interface RequestRates {
  PerSecond: number;
  ErrorsPerSecond: number;
  /** Null without requests, as the next one is. */
  MedianSeconds: number | null;
  P95Seconds: number | null;
}

export interface Traffic {
  Name: string;
  Requests: RequestRates;
}

export interface Certificate {
  State: string;
  IsFailing: boolean;
  Issuer: string;
  ExpiresAt: string | null;
  Message: string;
}

export interface Route {
  URL: string;
  RedirectsTo: string;
  Service: string;
  Port: number;
  RunningTasks: number;
  DesiredTasks: number;
  Certificate: Certificate | null;
}

export interface Routes {
  Routes: Route[];
  ServingNodes: number;
  Warnings: string[];
}

export interface Usage {
  IntervalSeconds: number;
  Points: UsagePoint[];
  Warnings: string[];
}

export type Phase =
  "waiting" | "starting" | "stopping" | "outdated" | "running" | "lost" | "failed" | "ended";

export interface Task {
  ID: string;
  Service: string;
  Slot: number;
  NodeID: string | null;
  Node: string | null;
  Image: string;
  Phase: Phase;
  State: string;
  Since: string;
  Error: string;
}

export interface Tasks {
  Phases: Partial<Record<Phase, number>>;
  Tasks: Task[];
}

export interface Stack {
  Name: string;
  Revision: number;
  State: string;
  Message: string;
  Services: { Name: string; Phase: string; Message: string }[];
}

export interface StackRevision {
  Number: number;
  CreatedAt: string;
  Author?: string;
  ClaimedAuthor?: string;
  ChangeMessage?: string;
  State: string;
  Message: string;
  RollbackTo: number | null;
  ChangedServices: string[];
}

export interface ClusterEvent {
  Type: string;
  Action: string;
  Actor: { ID: string; Attributes: Record<string, string> };
  time: number;
  timeNano: number;
}

export interface AuditEntry {
  Time: string;
  Node: string;
  User: string;
  Role: string;
  Action: string;
  Object: string;
  Outcome: string;
  Reason: string;
}

export interface Caller {
  Name: string;
  Role: string;
  Stacks: string[];
}

export interface ServiceExposure {
  Name: string;
  Counts: Record<string, number>;
  Gaps: string[];
  Notes: string[];
}

interface Vulnerability {
  ID: string;
  Summary: string;
  Severity: string;
  Package: string;
  Version: string;
  FixedVersion: string | null;
}

export interface Exposure {
  Advisories: { Ecosystem: string; Advisories: number; ModifiedAt: string; IsOld: boolean }[];
  Services: ServiceExposure[];
  Vulnerabilities: { Vulnerability: Vulnerability; Services: string[] }[];
  OmittedVulnerabilities: number;
}

/** The answer of each route that the pages read. A `*` stands for an ID. */
export interface Answers {
  "/nodes/*": NodeDetails;
  "/services/*": ServiceDetails;
  "/shoal/v1/audit?limit=500": { Entries: AuditEntry[]; Warnings: string[] };
  "/shoal/v1/backups?name=*": Backup[];
  "/shoal/v1/doctor": DoctorReport;
  "/shoal/v1/exposure": Exposure;
  "/shoal/v1/nodes/*/drain": Drain;
  "/shoal/v1/nodes/*/tasks": Tasks;
  "/shoal/v1/nodes/*/usage": NodeUsage;
  "/shoal/v1/nodes/*/volumes": { Volume: Volume; Obstacle: string }[];
  "/shoal/v1/problems": Problem[];
  "/shoal/v1/routes": Routes;
  "/shoal/v1/routes?service=*": Routes;
  "/shoal/v1/services/*/history": Revision[];
  "/shoal/v1/services/*/tasks": Tasks;
  "/shoal/v1/services/*/usage": Usage;
  "/shoal/v1/services/*/why": { Findings: Finding[] };
  "/shoal/v1/stacks": Stack[];
  "/shoal/v1/stacks/*/history": StackRevision[];
  "/shoal/v1/summary": Summary;
  "/shoal/v1/usage/nodes": NodeUsage[];
  "/shoal/v1/usage/tasks?only-requests=1": { Services?: Traffic[] };
  "/shoal/v1/volumes": Volume[];
  "/shoal/v1/volumes?filters=*": Volume[];
  "/shoal/v1/volumes?size=1": Volume[];
  "/shoal/v1/volumes?size=1&filters=*": Volume[];
  "/shoal/v1/whoami": Caller;
}

/** The changes of src/backend.rs. */
export type Edit =
  | { Scale: { Service: string; Replicas: number } }
  | { SetImage: { Service: string; Image: string } }
  | { Activate: { Node: string } };
