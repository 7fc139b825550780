import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { CertificateAuthority, type IssuedCertificate, ScratchDir } from '@conclave/testkit';

/** An authority, and a folder for the files that servers read. */
export class CertificateFiles extends ScratchDir {
  readonly authority: CertificateAuthority = new CertificateAuthority('the authority');
  readonly caFile: string = this.write('ca.pem', this.authority.pem);

  constructor() {
    super('certificates');
  }

  /** Writes or overwrites a file. Returns its path. */
  write(name: string, contents: string | Buffer): string {
    const path = join(this.path, name);
    writeFileSync(path, contents);
    return path;
  }

  /** Writes a certificate and its key: by default a new one for 127.0.0.1, with this common name. */
  pair(name: string, issued: IssuedCertificate = this.authority.issue(name, ['127.0.0.1'])): { certFile: string; keyFile: string } {
    return { certFile: this.write(`${name}.pem`, issued.cert), keyFile: this.write(`${name}.key`, issued.key) };
  }
}
