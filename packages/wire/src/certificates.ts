/** The parts of TLS that the SDK and the server use besides the transports. */

export { CertificateWarnings, quotedName, usageProblemOf } from './certificate-checks.ts';
export { type CertificateInfo, inspect, type MemberInspection } from './inspection.ts';
export { mayBeSecret } from './pem.ts';
export { type TlsProblem, tlsProblemOf } from './tls.ts';
