// A service in NestJS, whose decorators need the compiler: run `tsc` in this folder.
// While `conclave dev` runs, start it several times with `node dist/nestjs.js`, and stop any of them.
// Variables: STORE_URL, PORT, and CACHE_DIR to start while the store is down.
import type { AddressInfo } from 'node:net';
import { ConclaveModule, InjectSettings, Locked, Scheduled } from '@conclave/frameworks/nestjs';
import type { Config, Lock } from '@conclave/recipes';
import { Controller, Get, Injectable, Module, Param, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { z } from 'zod';
import { database } from './database.mts';

const { STORE_URL = '127.0.0.1:2379', PORT = '0', CACHE_DIR } = process.env;
const schema = z.object({ greeting: z.string().default('hello') });

@Controller()
class Orders {
  constructor(@InjectSettings() private readonly settings: Config<z.infer<typeof schema>>) {}

  @Get()
  greet(): string {
    return this.settings.value.greeting;
  }

  @Locked((id: string) => `orders/${id}`)
  @Post('orders/:id')
  async save(@Param('id') id: string): Promise<string> {
    await database.write(`order ${id}`);
    return 'saved';
  }
}

@Injectable()
class Ledger {
  @Scheduled('ledger', '* * * * * *', { missed: 'all' })
  async update(_held: Lock, dueAt: Date): Promise<void> {
    console.log(`begins ${dueAt.toISOString()}`);
    await this.write(`ends ${dueAt.toISOString()}`);
  }

  @Locked('ledger')
  async write(text: string): Promise<void> {
    await database.write(text);
  }

  onModuleDestroy(): void {
    database.close();
  }
}

@Module({
  imports: [ConclaveModule.forRoot({ name: 'orders', url: STORE_URL, cacheDir: CACHE_DIR, settings: { schema } })],
  controllers: [Orders],
  providers: [Ledger],
})
class AppModule {}

async function main(): Promise<void> {
  const app = await NestFactory.create(AppModule, { logger: ['warn', 'error'] });
  app.enableShutdownHooks();
  const server = await app.listen(Number(PORT), '127.0.0.1');
  console.log(`listens on ${(server.address() as AddressInfo).port}`);
}
void main();
